"""What the handlers of one running datanode share. Made and ended by `node`; no behaviour."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

import aiohttp
from aiohttp import web

from dfslib.datanode.commit_queue import CommitQueue
from dfslib.datanode.downloads import Downloads
from dfslib.datanode.layouts import Layouts
from dfslib.datanode.losses import Losses
from dfslib.datanode.metrics import Metrics
from dfslib.datanode.metrics_access import MetricsAccess
from dfslib.datanode.namenode_client import NamenodeClient
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.metadata_files import MetadataFiles
from dfslib.datanode.store.second_log import SecondLog
from dfslib.datanode.store.volume_sync import VolumeSync
from dfslib.datanode.trust import Trust
from dfslib.model import NodeId
from dfslib.runtime.worker_thread import WorkerThread
from dfslib.transfer.block_client import BlockClient


@dataclass(frozen=True)
class Services:
    node_id: NodeId
    store: BlockStore
    sync: VolumeSync
    metadata: MetadataFiles
    log: SecondLog
    log_thread: WorkerThread
    """Writes the log: every change of the cluster waits for that, and must not wait behind blocks."""
    commits: CommitQueue
    pool: ThreadPoolExecutor
    """For whatever waits for the disk."""
    peers: aiohttp.ClientSession
    block_client: BlockClient
    namenode: NamenodeClient
    layouts: Layouts
    downloads: Downloads
    metrics: Metrics
    metrics_access: MetricsAccess
    body_timeout_s: float
    trust: Trust
    losses: Losses
    is_member: Callable[[], bool]
    """Whether the cluster has this process for the datanode of that id."""
    new_boundary: Callable[[], str]
    """Makes what stands between the parts of an answer: not to be foreseen, or a stored file could end its own part."""
    stays: threading.BoundedSemaphore
    """Taken by threads of the pool that stay with a connection."""


SERVICES: Final = web.AppKey("services", Services)
