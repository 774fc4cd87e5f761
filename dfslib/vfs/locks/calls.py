"""Calls of programs for locks that are under way, and what they have gained that no program has been told it has.

Threads of a process are one holder, so what one call gains, another may have been granted as well.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field

from dfslib.vfs.filesystem import Lock, LockKind
from dfslib.vfs.locks.held import HeldLocks, Holder


@dataclass(eq=False)
class LockRequest:
    """To the namenode. `outcome` ends once the mount knows what the answer means."""

    seq: int
    lock: Lock
    outcome: asyncio.Future[bool]
    only_gives_up: bool
    """It makes a read lock of what is held. The mount counts that as done, so it is never cancelled."""
    is_withdrawn: bool = False
    """An unlock comes behind it: whatever its answer is, it is made again."""


@dataclass(eq=False)
class LockCall:
    """It makes one request after the other."""

    holder: Holder
    lock: Lock
    granted: list[Lock] = field(default_factory=list)
    last_request: LockRequest | None = None


class LockCalls:
    def __init__(self) -> None:
        self._calls: dict[Holder, list[LockCall]] = {}
        self._untold = HeldLocks()

    def begin(self, holder: Holder, lock: Lock) -> LockCall:
        call = LockCall(holder, lock)
        self._calls.setdefault(holder, []).append(call)
        return call

    def granted(self, call: LockCall, lock: Lock, gained: Iterable[Lock]) -> None:
        """`gained`: the parts of the lock of which the holder had nothing before."""
        call.granted.append(lock)
        for part in gained:
            self._untold.set(call.holder, part)

    def succeeded(self, call: LockCall) -> None:
        self._end(call)
        self._untold.set(call.holder, call.lock._replace(kind=LockKind.UNLOCK))

    def failed(self, call: LockCall) -> None:
        self._end(call)

    def _end(self, call: LockCall) -> None:
        self._calls[call.holder].remove(call)
        if not self._calls[call.holder]:
            del self._calls[call.holder]

    def given_up(self, holder: Holder, unlock: Lock) -> None:
        self._untold.set(holder, unlock)

    def left_over(self, holder: Holder) -> list[Lock]:
        """The unlocks of what failed calls have gained, and no call under way has been granted."""
        needed = HeldLocks()
        for call in self._calls.get(holder, ()):
            for lock in call.granted:
                needed.set(holder, lock)
        untold = [part for whose, part in self._untold.of(holder.ino) if whose == holder]
        return [gap._replace(kind=LockKind.UNLOCK) for part in untold for gap in needed.gaps(holder, part)]

    def open_requests(self, holder: Holder, locks: list[Lock]) -> list[LockRequest]:
        """The holder's requests without an outcome that are for any bytes of these."""
        return [
            request
            for call in self._calls.get(holder, ())
            if (request := call.last_request) is not None and not request.outcome.done()
            if any(map(request.lock.overlaps, locks))
        ]
