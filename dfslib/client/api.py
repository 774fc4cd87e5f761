"""The names that programs import: `from dfs import ...`, and `from http_client import ...` as in a checkout."""

from typing import Any

from dfslib.client.datanode import HttpDataNode
from dfslib.client.entry import Entry
from dfslib.client.namenode import HttpNameNode
from dfslib.client.path import DfsPath
from dfslib.client.results import (
    BackupInfo,
    ClusterHealth,
    ClusterStatus,
    DatanodeInfo,
    DiskUsage,
    FileInfo,
    Finding,
    Health,
    MetadataState,
    Problem,
    RepairProgress,
)
from dfslib.client.watching import Event

__all__ = [
    "BackupInfo",
    "ClusterHealth",
    "ClusterStatus",
    "DatanodeInfo",
    "DfsPath",
    "DiskUsage",
    "Entry",
    "Event",
    "FileInfo",
    "Finding",
    "Health",
    "HttpDataNode",
    "HttpNameNode",
    "MetadataState",
    "Problem",
    "RepairProgress",
]


def later(name: str) -> Any:
    """`AsyncNameNode`, for modules that have these names: what it imports, most programs have no use for."""
    if name != "AsyncNameNode":
        raise AttributeError(f"there is no {name!r} in DFS's package")
    from dfslib.client.async_namenode import AsyncNameNode

    return AsyncNameNode
