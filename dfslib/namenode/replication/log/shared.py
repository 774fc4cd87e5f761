"""The log of a group (raft/, database/): followers, leadership, and the adapter to `CommitLog`.

    leader      SharedCommitLog.append ─► SharedLog.append ─► its store
    followers   SharedLog ─► Replica.apply ─► their stores

A store receives only committed records. So all stores of a group have the same commit numbers, hash chain and keys,
and each is a valid store for a single namenode.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Protocol

from dfslib.namenode.replication.log.port import Commit, Deposed, Record
from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.history import History


class Replica(Protocol):
    """A follower's store."""

    @property
    def number(self) -> int:
        """The number of the last commit applied to the store."""
        ...

    @property
    def durable(self) -> int:
        """The last commit that survives a power cut. The log must keep the later ones."""
        ...

    def obstacle(self) -> str:
        """Return why this release cannot serve the store, as after a later one has migrated it, or an empty string."""
        ...

    async def apply(self, commits: Sequence[Commit]) -> None:
        """Apply commits in order, skipping those that it has.

        Raises InputOutput if one is missing or the store fails, after which the member must exit. Raises
        DamagedMetadata if the store was damaged and is now quarantined, after which the member must restart.
        """
        ...

    async def write_snapshot(self, path: Path) -> int:
        """Write a durable checkpoint of the store, and return its last commit number. Raises OSError or InputOutput.

        A child process reads the store, so this also works while the engine has it open.
        """
        ...

    async def install(self, path: Path, number: int) -> None:
        """Build a store from a snapshot, verify it, and atomically move it into place. The snapshot is deleted.

        Raises InputOutput if it is damaged or lacks a commit of this store, OSError, or RestartProcess if no store is
        open afterwards.
        """
        ...


class DatabaseReplica(Replica, Protocol):
    """The additional methods that a log in a database needs."""

    @property
    def history(self) -> History: ...

    async def quarantine(self, reason: str) -> None:
        """Move the store out of the way, and raise DamagedMetadata. The member must then restart."""
        ...


class SharedLog(Protocol):
    """One namenode's interface to the log that its group shares.

    The namenode leads at most once: a deposed leader restarts its process.
    """

    @property
    def on_durable(self) -> Callable[[int], object] | None:
        """The thread-safe callback that reports the last durable commit of the leader's store, for log trimming.

        None if the log is not in the store's folder, in which case the store must not rely on it after a crash.
        """
        ...

    @property
    def leader_url(self) -> str | None:
        """The leader's URL, or None if no leader is known."""
        ...

    @property
    def is_newest(self) -> bool:
        """Whether this member has seen another leader commit, and so knows that the log is not an old copy."""
        ...

    @property
    def may_answer(self) -> bool:
        """Whether this member holds the leader lease, so that what it reads is up to date."""
        ...

    async def run(self) -> None:
        """Follow or lead the log until cancelled.

        Raises Deposed after losing leadership, and InputOutput or OSError on failure.
        """
        ...

    async def until_leading(self) -> None:
        """Wait until this member leads and its replica has every commit. The replica receives none after that."""
        ...

    def append(self, commit: Commit) -> Awaitable[None]:
        """Append a commit, and complete once it is committed. Raises Deposed.

        Only the leader may call this, in order and for one commit at a time.
        """
        ...

    async def resign(self) -> None:
        """Hand over leadership, if another member can take it within about a second. Later appends raise Deposed."""
        ...


class SharedCommitLog:
    """The `CommitLog` of a group's leader. Create it on the event loop that runs the shared log."""

    is_shared = True

    def __init__(self, shared: SharedLog, executor: Executor) -> None:
        self._shared = shared
        self._loop = asyncio.get_running_loop()
        # A queue takes half as long as `asyncio.run_coroutine_threadsafe`, and every commit waits for it.
        self._outcomes: SimpleQueue[Exception | None] = executor.queue()
        self._on_durable = shared.on_durable
        self.is_replayed: Final = self._on_durable is not None

    def continues(self, record: Record) -> bool:
        return True

    def reserve(self, record: Record, header: Callable[[], bytes] | None) -> bool:
        return True

    def submit(self, record: Record, done: Callable[[Exception | None], None]) -> bool:
        def ended(outcome: asyncio.Future[None]) -> None:
            error = Deposed("this namenode has left its group") if outcome.cancelled() else outcome.exception()
            assert error is None or isinstance(error, Exception)
            done(error)

        asyncio.ensure_future(self._shared.append(Commit(record.head.number, record.data))).add_done_callback(ended)
        return True

    def append(self, record: Record, written: Callable[[], None]) -> None:
        self._loop.call_soon_threadsafe(self.submit, record, self._outcomes.put)
        if (error := self._outcomes.get()) is not None:
            raise error

    def trim(self, number: int) -> None:
        if self._on_durable is not None:
            self._on_durable(number)
