"""Locks on the files of one exporter.

They are real locks on its disk, so they also exclude its local programs (export/locks.py). They are released by the
same rules as other locks (vfs/locks/manager.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol
from weakref import WeakValueDictionary

from dfslib.errors import DfsError, ExporterAway, InputOutput, WouldBlock
from dfslib.model import Attr, InodeId
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner
from dfslib.vfs.locks.held import HeldLocks, Holder, LockedThrough
from dfslib.wire import exports as wire
from dfslib.wire.session import LOCK_END

log = logging.getLogger("dfs.locks")

_PAUSE_FIRST_S: Final = 0.002
_PAUSE_MAX_S: Final = 0.25
"""The pause between attempts to get a contended lock. Polling is needed because no system reports an unlock."""
_UNLOCK_WAIT_S: Final = 2.0
"""How long an unlock waits for the exporter's confirmation."""
_RETRY_S: Final = 1.0
_TRIES: Final = 60
"""Attempts to send an unlock. An exporter that is unreachable for that long has released the locks itself."""
_EVERYTHING: Final = Lock(LockKind.UNLOCK, 0, LOCK_END, 0)

Granted = Callable[[Attr], Awaitable[None]]
"""A callback that receives the file's attributes under a new lock, before the lock call returns to the program."""


class _Ask(Protocol):
    """The signature of `ExporterConnection.ask`."""

    def __call__(self, operation: wire.Operation, require: Callable[[], object] = ...) -> Awaitable[wire.Result]: ...


class ExporterLocks:
    """The locks that this mount holds at one exporter, keyed by the exporter's inode numbers."""

    def __init__(self, ask: _Ask, tasks: Tasks, when_lost: Callable[[set[InodeId]], None]) -> None:
        """`when_lost` receives the inodes whose locks were lost."""
        self._ask = ask
        self._tasks = tasks
        self._when_lost = when_lost
        self._held = HeldLocks()
        self._through = LockedThrough()
        self._unlocking: dict[Holder, asyncio.Task[None]] = {}
        """Unlocks that the exporter has not confirmed yet."""
        self._holder_locks: WeakValueDictionary[Holder, asyncio.Lock] = WeakValueDictionary()
        """Serializes the attempts of one holder's threads, so that a failing one cannot undo another's lock."""

    @property
    def are_held(self) -> bool:
        return bool(self._held.inodes())

    def is_locked(self, place: ExportedInode) -> bool:
        """Return whether any program on this mount holds a lock on the file."""
        return place.remote_ino in self._held.inodes()

    def were_asked_for(self, handle: Handle) -> bool:
        """Return whether a lock was ever requested through this handle."""
        return self._through.knows(handle)

    def holds(self, place: ExportedInode, owner: LockOwner) -> bool:
        """Return whether the owner holds an fcntl(2) lock on the file."""
        return self._held.holds(Holder(place.remote_ino, owner, flock=False))

    async def get(self, place: ExportedInode, owner: LockOwner, lock: Lock) -> Lock | None:
        is_write = lock.kind is LockKind.WRITE
        found = await self._ask(wire.GetLock(place.path, place.remote_ino, owner, is_write, lock.start, lock.end))
        if not isinstance(found, wire.HeldLock):
            return None
        return Lock(LockKind.WRITE if found.write else LockKind.READ, found.start, found.end, 0)

    async def set(
        self, place: ExportedInode, handle: Handle, holder: Holder, lock: Lock, granted: Granted, *, wait: bool
    ) -> None:
        """Acquire or release a lock. Raises WouldBlock, ExporterAway or the errors of `granted`.

        After an error or cancellation, no newly locked range remains. A change between shared and exclusive is not
        undone.
        """
        if lock.kind is LockKind.UNLOCK:
            await self._unlock(holder, lock)
            return
        self._through.add(handle, holder)
        pause_s = _PAUSE_FIRST_S
        while True:
            try:
                async with self._holder_locks.setdefault(holder, asyncio.Lock()):
                    await self._try(place, holder, lock, granted)
                return
            except WouldBlock:
                if not wait:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(_PAUSE_MAX_S, 2 * pause_s)

    async def _try(self, place: ExportedInode, holder: Holder, lock: Lock, granted: Granted) -> None:
        if (unlocking := self._unlocking.get(holder)) is not None:
            confirmed, _ = await asyncio.wait([unlocking], timeout=_UNLOCK_WAIT_S)
            if not confirmed:
                raise ExporterAway("the exporter has not confirmed an earlier unlock")
        gained = self._held.gaps(holder, lock)
        attr = await unless_too_late(self._acquire(place, holder, lock, gained))
        try:
            await granted(attr)
        except (DfsError, asyncio.CancelledError):
            self._roll_back(holder, gained)
            raise

    async def _acquire(self, place: ExportedInode, holder: Holder, lock: Lock, gained: list[Lock]) -> Attr:
        is_write = lock.kind is LockKind.WRITE
        operation = wire.SetLock(place.path, holder.ino, holder.owner, is_write, lock.start, lock.end, holder.flock)
        sent = asyncio.Event()
        try:
            found = await self._ask(operation, sent.set)
        except WouldBlock:
            if holder.flock:  # flock(2) releases the old lock first
                self._held.drop(holder)
            raise
        except (DfsError, asyncio.CancelledError):
            if sent.is_set():  # it may have been granted
                self._roll_back(holder, gained)
            raise
        if not isinstance(found, wire.Found):
            raise InputOutput("the exporter sent an unexpected reply")
        self._held.set(holder, lock)
        return found.attr

    def _roll_back(self, holder: Holder, gained: list[Lock]) -> None:
        for part in gained:
            self._begin_unlock(holder, part._replace(kind=LockKind.UNLOCK))

    async def flushed(self, place: ExportedInode, owner: LockOwner) -> None:
        """Release the owner's fcntl(2) locks on a file that it has closed."""
        if self.holds(place, owner):
            await self._unlock(Holder(place.remote_ino, owner, flock=False), _EVERYTHING)

    async def closed(self, handle: Handle) -> None:
        """Release the remaining locks that were taken through a handle, at its last close."""
        for holder in self._through.close(handle):
            await self._unlock(holder, _EVERYTHING)

    def lose(self) -> None:
        """Forget all locks, because the exporter has released them, and report their files."""
        lost = set(self._held.inodes())
        log.error(event("locks lost", files=len(lost)))
        self._held = HeldLocks()
        self._when_lost(lost)

    async def _unlock(self, holder: Holder, lock: Lock) -> None:
        await asyncio.wait([self._begin_unlock(holder, lock)], timeout=_UNLOCK_WAIT_S)

    def _begin_unlock(self, holder: Holder, lock: Lock) -> asyncio.Task[None]:
        self._held.set(holder, lock)
        before = self._unlocking.get(holder)
        unlocking = self._unlocking[holder] = self._tasks.spawn(self._send_unlock(holder, lock, before), "unlock")
        return unlocking

    async def _send_unlock(self, holder: Holder, lock: Lock, before: asyncio.Task[None] | None) -> None:
        if before is not None:
            await asyncio.wait([before])
        try:
            for _ in range(_TRIES):
                try:
                    await self._ask(wire.Unlock(holder.ino, holder.owner, lock.start, lock.end, holder.flock))
                    return
                except ExporterAway:
                    await asyncio.sleep(_RETRY_S)
        except DfsError as error:
            log.warning(event("cannot release a lock", inode=holder.ino, reason=error))
        finally:
            if self._unlocking.get(holder) is asyncio.current_task():
                del self._unlocking[holder]


async def unless_too_late(question: Awaitable[Attr]) -> Attr:
    """Await a request that is part of a lock call, and honor a cancellation only if the lock is refused.

    Otherwise a program that receives signals faster than the exporter replies would never get its lock.
    """
    asking = asyncio.ensure_future(question)
    try:
        return await asyncio.shield(asking)
    except asyncio.CancelledError:
        with suppress(WouldBlock):
            return await asking
        raise
