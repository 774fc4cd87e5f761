"""The components shared by a running datanode's request handlers. node.py creates and closes them."""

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
from dfslib.datanode.shard_reads import ShardReader
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.metadata_files import MetadataFiles
from dfslib.datanode.store.standby_log import StandbyLog
from dfslib.datanode.store.volume_sync import VolumeSync
from dfslib.model import NodeId
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.peer.enrolment.trust import Trust
from dfslib.runtime.worker_thread import WorkerThread
from dfslib.transfer.block_client import BlockClient


@dataclass(frozen=True)
class Services:
    node_id: NodeId
    store: BlockStore
    sync: VolumeSync
    metadata: MetadataFiles
    log: StandbyLog
    log_thread: WorkerThread
    """Writes the standby log. Every metadata change waits for it, so it must not queue behind block I/O."""
    commits: CommitQueue
    pool: ThreadPoolExecutor
    """Runs blocking disk I/O."""
    peers: aiohttp.ClientSession
    block_client: BlockClient
    shards: ShardReader
    namenode: NamenodeClient
    layouts: Layouts
    downloads: Downloads
    metrics: Metrics
    metrics_access: MetricsAccess
    body_timeout_s: float
    trust: Trust
    losses: Losses
    is_member: Callable[[], bool]
    """Whether the namenode currently accepts this process as `node_id`."""
    new_boundary: Callable[[], str]
    """Returns a multipart boundary. It must be unpredictable, or a stored file could terminate its own part."""
    connection_slots: threading.BoundedSemaphore
    """Limits how many pool threads may hold a connection and wait for its next request."""


SERVICES: Final = web.AppKey("services", Services)
