"""The public names, exported by both the `dfs` package and the `http_client` module."""

from typing import Any

from dfslib.client.datanode import HttpDataNode
from dfslib.client.entry import Entry
from dfslib.client.namenode import HttpNameNode
from dfslib.client.path import DfsPath
from dfslib.client.results import (
    BackupInfo,
    BucketDetails,
    BucketInfo,
    ClusterHealth,
    ClusterStatus,
    DatanodeInfo,
    Difference,
    DiskUsage,
    FileInfo,
    Finding,
    GroupInfo,
    Health,
    LoginInfo,
    MetadataState,
    Problem,
    ProjectInfo,
    RepairProgress,
    Restored,
    Schedule,
    Schedules,
    SnapshotInfo,
    UserInfo,
    Version,
    Versions,
    VolumeInfo,
    VolumeUser,
)
from dfslib.client.s3_import.report import ImportIncomplete, ImportProblem, ImportReport
from dfslib.client.watching import Event

__all__ = [
    "BackupInfo",
    "BucketDetails",
    "BucketInfo",
    "ClusterHealth",
    "ClusterStatus",
    "DatanodeInfo",
    "DfsPath",
    "Difference",
    "DiskUsage",
    "Entry",
    "Event",
    "FileInfo",
    "Finding",
    "GroupInfo",
    "Health",
    "HttpDataNode",
    "HttpNameNode",
    "ImportIncomplete",
    "ImportProblem",
    "ImportReport",
    "LoginInfo",
    "MetadataState",
    "Problem",
    "ProjectInfo",
    "RepairProgress",
    "Restored",
    "Schedule",
    "Schedules",
    "SnapshotInfo",
    "UserInfo",
    "Version",
    "Versions",
    "VolumeInfo",
    "VolumeUser",
]


def lazy_attribute(name: str) -> Any:
    """Import `AsyncNameNode` on first use, for a module's `__getattr__`. Most programs do not need aiohttp."""
    if name != "AsyncNameNode":
        raise AttributeError(f"the dfs package has no attribute {name!r}")
    from dfslib.client.async_namenode import AsyncNameNode

    return AsyncNameNode
