"""Spares a program that keeps locking and unlocking a file, as SQLite does, a request for each call.

The mount takes a write lock on the whole file in the name of that holder, and answers its calls by itself. It returns
to the holder's real locks after a second, when another holder calls, and when the namenode probes the file before it
refuses a lock. Only a call that waits on another host is delayed, so this is done only on an exclusive volume.

No other lock request for a file is in flight while it is in this table, because replies would not show their order.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Lock, LockKind
from dfslib.vfs.locks.calls import request_for
from dfslib.vfs.locks.held import HeldLocks, Holder
from dfslib.wire import session as wire

log = logging.getLogger("dfs.locks")

_KEEP_S: Final = 1.0
_CALLS: Final = 8
"""The lock calls of one holder within _KEEP_S that are worth the requests to take and return the whole file."""
_RANGES_MAX: Final = 16
"""Each range of the holder costs up to two requests when the file is returned, and a probe waits for those."""
_CONTENDED_S: Final = 5.0
"""How long a file that another holder has wanted is left alone."""


class _Whole:
    """A lock on a whole file, from its request until it is returned. `grant` is set once it can be used."""

    def __init__(self, holder: Holder, pid: int) -> None:
        self.holder = holder
        self.lock = Lock(LockKind.WRITE, 0, wire.LOCK_END, pid)
        self.grant: wire.Done | None = None
        self.is_answered = asyncio.Event()
        self.is_wanted = asyncio.Event()
        self.is_returned = asyncio.Event()


class WholeFiles:
    """`held` has the programs' locks. For `seen`, see `manager.LockedFiles`."""

    def __init__(
        self, session: SessionClient, held: HeldLocks, tasks: Tasks, seen: Callable[[InodeId], Awaitable[bool]]
    ) -> None:
        self._session = session
        self._held = held
        self._tasks = tasks
        self._seen = seen
        self.files: Final[dict[InodeId, _Whole]] = {}
        self._calls: Counter[Holder] = Counter()
        self._counts_until_s = 0.0
        self._contended_until_s: dict[InodeId, float] = {}

    def set(self, holder: Holder, lock: Lock) -> bool:
        """Set or release a lock without a request. Return whether that was possible."""
        whole = self.files.get(holder.ino)
        if whole is None or whole.grant is None or whole.holder != holder or whole.is_wanted.is_set():
            return False
        if not self._session.is_alive or self._held.count(holder) >= _RANGES_MAX:
            return False
        self._held.set(holder, lock._replace(receipt=whole.grant.receipt), whole.grant.generation)
        return True

    async def take_if_busy(self, holder: Holder, lock: Lock) -> None:
        """Count a lock call, and take the whole file if there have been many. No lock request may be in flight."""
        if not self._is_allowed() or holder.flock or holder.ino in self.files:
            return
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._counts_until_s:
            self._calls.clear()
            self._counts_until_s = now_s + _KEEP_S
            self._contended_until_s = {ino: end_s for ino, end_s in self._contended_until_s.items() if end_s > now_s}
        self._calls[holder] += 1
        if self._calls[holder] < _CALLS or holder.ino in self._contended_until_s:
            return
        if self._held.count(holder) < _RANGES_MAX and all(one == holder for one, _ in self._held.of(holder.ino)):
            whole = self.files[holder.ino] = _Whole(holder, lock.pid)
            self._tasks.spawn(self._keep(whole), "keep a whole file locked")
            await whole.is_answered.wait()

    def _is_allowed(self) -> bool:
        return (volume := self._session.volume) is not None and volume.is_claimed

    def begin_return(self, ino: InodeId) -> None:
        """Stop answering calls for the file, and start to reduce its lock to the holder's real ones.

        A call that meets a return in progress is no sign of contention: a busy holder's own calls do that each second.
        """
        if (whole := self.files.get(ino)) is not None and not whole.is_wanted.is_set():
            whole.is_wanted.set()
            if self._session.is_alive:  # otherwise its own holder has found it unusable
                self._note_contention(ino)

    async def until_returned(self, ino: InodeId) -> None:
        while (whole := self.files.get(ino)) is not None:
            self.begin_return(ino)
            await whole.is_returned.wait()

    def _note_contention(self, ino: InodeId) -> None:
        self._contended_until_s[ino] = asyncio.get_running_loop().time() + _CONTENDED_S

    async def _keep(self, whole: _Whole) -> None:
        ino = whole.holder.ino
        try:
            answer = await self._session.call(request_for(whole.holder, whole.lock, wait=False), patient=True)
            assert isinstance(answer, wire.Done)
            self._held.granted(ino, answer.generation)
            if await self._seen(ino):
                whole.grant = answer
                whole.is_answered.set()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_KEEP_S):
                        await whole.is_wanted.wait()
            whole.is_wanted.set()
            await self._reduce(whole)
        except DfsError as error:  # another client has a lock, or the session has ended with all of them
            log.debug(event("whole file not locked", inode=ino, reason=error))
            self._note_contention(ino)
        finally:
            del self.files[ino]
            whole.is_answered.set()
            whole.is_returned.set()

    async def _reduce(self, whole: _Whole) -> None:
        holder = whole.holder
        unlocks = self._held.gaps(holder, whole.lock._replace(kind=LockKind.UNLOCK))
        shared = [lock for one, lock in self._held.of(holder.ino) if one == holder and lock.kind is LockKind.READ]
        for lock in (*unlocks, *shared):
            await self._session.call(request_for(holder, lock, wait=False), patient=True)
