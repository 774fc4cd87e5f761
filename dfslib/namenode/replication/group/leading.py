"""What the namenode needs from its group while it leads."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from dfslib.namenode.api.events.feed import FOLDER as EVENTS
from dfslib.namenode.replication.group.disk_watch import DiskWatch
from dfslib.namenode.replication.group.members import Members
from dfslib.namenode.replication.log.port import Deposed
from dfslib.namenode.replication.log.shared import SharedLog
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.runtime.executor import Executor


class Leadership(NamedTuple):
    """The group's objects that a namenode needs while it is the leader."""

    shared: SharedLog
    members: Members
    disk_watch: DiskWatch
    on_engine: Callable[[LmdbEngine], None]
    """Must be called with the namenode's engine, for the snapshots that the member writes."""


def giving_way(disk_watch: DiskWatch, executor: Executor) -> Callable[[], Deposed | None]:
    """Return a blocking callback that the commit thread calls when the disk is full (`Leader.give_way`).

    The callback returns Deposed if this namenode has stepped down, and otherwise None. Create it on the event loop.
    """
    loop = asyncio.get_running_loop()
    answers: SimpleQueue[bool] = executor.queue()

    def give_way() -> Deposed | None:
        loop.call_soon_threadsafe(disk_watch.decide, answers.put)
        return Deposed("the disk is full, so this namenode has stepped down") if answers.get() else None

    return give_way


def forget_other_leaders(folder: Path) -> None:
    """Delete the events from this member's last term as leader: other leaders have committed since."""
    shutil.rmtree(folder / EVENTS, ignore_errors=True)
