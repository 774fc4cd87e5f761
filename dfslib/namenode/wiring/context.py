"""The inputs shared by all of the namenode's subsystems."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from dfslib.namenode.replication.group.leading import Leadership
from dfslib.namenode.replication.log.shared import SharedLog
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.ports import Ports
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.tasks import Tasks


class NodeContext(NamedTuple):
    """The settings and runtime services that every subsystem is built with.

    `settings` holds the DFS_* variables. `jobs` run while the metadata is served. `leadership` describes the group
    that this namenode leads, and `shared` is its log. Both are None for a single namenode.
    """

    settings: Mapping[str, Any]
    ports: Ports
    stamps: Stamps
    tasks: Tasks
    jobs: Jobs
    shared: SharedLog | None
    leadership: Leadership | None

    @property
    def folder(self) -> Path:
        """The directory that holds the metadata."""
        path: Path = self.settings["DFS_DB_PATH"]
        return path

    @property
    def replication(self) -> int:
        """The default number of replicas per block. A file may override it."""
        number: int = self.settings["DFS_REPLICATION"]
        return number

    @property
    def works_without_datanodes(self) -> bool:
        """Whether small files are accepted with no datanode available. A shared log already replicates them."""
        return self.shared is not None

    @property
    def log_copies(self) -> int | None:
        """How many datanodes should keep a standby log. Zero in a group, whose log is already replicated."""
        number: int | None = self.settings["DFS_LOG_COPIES"]
        return number if self.shared is None else 0

    @property
    def relies_on_own_disk(self) -> bool:
        """Whether the operator accepts that the latest commits, small writes included, are on this disk only."""
        return self.shared is None and self.log_copies == 0

    def may_answer(self) -> bool:
        """Return whether this namenode is alone or holds the leader lease, so that no other can be serving."""
        return self.shared is None or self.shared.may_answer
