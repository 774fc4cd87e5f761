"""What a namenode does otherwise while it leads a group."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from dfslib.namenode.events.feed import FOLDER as EVENTS
from dfslib.namenode.group.disk_watch import DiskWatch
from dfslib.namenode.log.encoding import encode_writes
from dfslib.namenode.log.port import Commit, Deposed, Members, SharedLog
from dfslib.namenode.metadata.engine import Writes
from dfslib.namenode.recovery.recent import FOLDER as RECENT
from dfslib.runtime.executor import Executor


class Leadership(NamedTuple):
    """What a member gives the namenode that runs while it leads."""

    shared: SharedLog
    members: Members
    disk_watch: DiskWatch


def agreeing(shared: SharedLog, executor: Executor) -> Callable[[int, Writes], None]:
    """For LmdbEngine's `agree`. To be called in the event loop in which the log works; what it returns, in another
    thread."""
    loop = asyncio.get_running_loop()
    outcomes: SimpleQueue[asyncio.Future[None]] = executor.queue()
    """Of one commit: it takes half as long as `asyncio.run_coroutine_threadsafe`, and each one waits for that."""

    def append(commit: Commit) -> None:
        asyncio.ensure_future(shared.append(commit)).add_done_callback(outcomes.put)

    def agree(number: int, writes: Writes) -> None:
        loop.call_soon_threadsafe(append, Commit(number, encode_writes(writes)))
        outcome = outcomes.get()
        if outcome.cancelled():
            raise Deposed("this namenode takes part in its group no more")
        outcome.result()

    return agree


def giving_way(disk_watch: DiskWatch, executor: Executor) -> Callable[[], Deposed | None]:
    """For LmdbEngine's `give_way`. To be called as `agreeing`."""
    loop = asyncio.get_running_loop()
    answers: SimpleQueue[bool] = executor.queue()

    def give_way() -> Deposed | None:
        loop.call_soon_threadsafe(disk_watch.decide, answers.put)
        return Deposed("the disk is full, and this namenode leads no more") if answers.get() else None

    return give_way


def forget_other_leaders(folder: Path) -> None:
    """Give up what this directory kept beside the store when it led before: others have gone on since."""
    for name in (RECENT, EVENTS):
        shutil.rmtree(folder / name, ignore_errors=True)
