"""What all parts are made with."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from dfslib.namenode.group.port import SharedLog
from dfslib.runtime.ports import Ports
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.tasks import Tasks


class Given(NamedTuple):
    """`settings`: what DFS_* variables say. `shared`: the log of a group that this namenode leads; None where there is
    one namenode."""

    settings: Mapping[str, Any]
    ports: Ports
    stamps: Stamps
    tasks: Tasks
    shared: SharedLog | None

    @property
    def folder(self) -> Path:
        """Of the metadata."""
        path: Path = self.settings["DFS_DB_PATH"]
        return path

    @property
    def replication(self) -> int:
        """Copies of each block, unless a file has a number of its own."""
        number: int = self.settings["DFS_REPLICATION"]
        return number

    @property
    def keeps_alone(self) -> bool:
        """Whether it takes small files while there are no datanodes: the log has them on several machines."""
        return self.shared is not None

    @property
    def log_copies(self) -> int | None:
        """Datanodes that are to follow the log, as SecondLog takes it. A group has its namenodes for that."""
        number: int | None = self.settings["DFS_LOG_COPIES"]
        return number if self.shared is None else 0

    @property
    def relies_on_own_disk(self) -> bool:
        """Whether an operator has said that the last changes need no other one, mounts' small writes among them."""
        return self.shared is None and self.log_copies == 0

    def may_answer(self) -> bool:
        """Whether no other namenode can lead the group at this moment."""
        return self.shared is None or self.shared.may_answer


class Chore(NamedTuple):
    """What is done again and again while the metadata is served."""

    run_once: Callable[[], Awaitable[object]]
    every_s: float
    name: str
