"""What the namenode needs from its group while it leads."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import Final, NamedTuple

from dfslib.namenode.events.feed import FOLDER as EVENTS
from dfslib.namenode.group.disk_watch import DiskWatch
from dfslib.namenode.log.port import Commit, Deposed, Members, Record, SharedLog
from dfslib.runtime.executor import Executor


class Leadership(NamedTuple):
    """What a member gives the namenode that runs while it leads."""

    shared: SharedLog
    members: Members
    disk_watch: DiskWatch


class GroupCommitLog:
    """The `CommitLog` of a leader. Create it on the event loop that runs the shared log."""

    is_shared = True

    def __init__(self, shared: SharedLog, executor: Executor) -> None:
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        # A queue takes half as long as `asyncio.run_coroutine_threadsafe`, and every commit waits for it.
        self._outcomes: SimpleQueue[asyncio.Future[None]] = executor.queue()
        self._on_fixed = shared.on_fixed
        self.is_replayed: Final = self._on_fixed is not None

    def continues(self, record: Record) -> bool:
        return True

    def reserve(self, record: Record, header: Callable[[], bytes]) -> bool:
        return True

    def append(self, record: Record, written: Callable[[], None]) -> None:
        self._loop.call_soon_threadsafe(self._propose, Commit(record.head.number, record.data))
        outcome = self._outcomes.get()
        if outcome.cancelled():
            raise Deposed("this namenode has left its group")
        outcome.result()

    def _propose(self, commit: Commit) -> None:
        asyncio.ensure_future(self._shared.append(commit)).add_done_callback(self._outcomes.put)

    def trim(self, number: int) -> None:
        if self._on_fixed is not None:
            self._on_fixed(number)


def giving_way(disk_watch: DiskWatch, executor: Executor) -> Callable[[], Deposed | None]:
    """Return the function for `Leader.give_way`. Call this on the event loop."""
    loop = asyncio.get_running_loop()
    answers: SimpleQueue[bool] = executor.queue()

    def give_way() -> Deposed | None:
        loop.call_soon_threadsafe(disk_watch.decide, answers.put)
        return Deposed("the disk is full, so this namenode has stepped down") if answers.get() else None

    return give_way


def forget_other_leaders(folder: Path) -> None:
    """Delete the events from this member's last term as leader: other leaders have committed since."""
    shutil.rmtree(folder / EVENTS, ignore_errors=True)
