"""Tracks lock calls in progress, and the ranges granted to them that no program knows it holds yet.

The threads of a process are one holder, so several calls may have been granted the same range.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field

from dfslib.vfs.filesystem import Lock, LockKind
from dfslib.vfs.locks.held import HeldLocks, Holder
from dfslib.wire import session as wire


@dataclass(eq=False)
class LockRequest:
    """A lock request in flight. `outcome` completes once the mount has processed the reply."""

    seq: int
    lock: Lock
    outcome: asyncio.Future[bool]
    only_downgrades: bool
    """It only downgrades a held lock. The mount counts that as done, so it is never cancelled."""
    is_withdrawn: bool = False
    """An unlock follows it, so it is repeated whatever its reply is."""


@dataclass(eq=False)
class LockCall:
    """A program's lock call, which makes its requests one at a time."""

    holder: Holder
    lock: Lock
    granted: list[Lock] = field(default_factory=list)
    last_request: LockRequest | None = None


class LockCalls:
    def __init__(self) -> None:
        self._calls: dict[Holder, list[LockCall]] = {}
        self._unreported = HeldLocks()

    def __bool__(self) -> bool:
        return bool(self._calls)

    def begin(self, holder: Holder, lock: Lock) -> LockCall:
        call = LockCall(holder, lock)
        self._calls.setdefault(holder, []).append(call)
        return call

    def granted(self, call: LockCall, lock: Lock, gained: Iterable[Lock]) -> None:
        """Record a grant. `gained` holds the parts of the lock that the holder did not hold before."""
        call.granted.append(lock)
        for part in gained:
            self._unreported.set(call.holder, part)

    def succeeded(self, call: LockCall) -> None:
        self._end(call)
        self._unreported.set(call.holder, call.lock._replace(kind=LockKind.UNLOCK))

    def failed(self, call: LockCall) -> None:
        self._end(call)

    def _end(self, call: LockCall) -> None:
        self._calls[call.holder].remove(call)
        if not self._calls[call.holder]:
            del self._calls[call.holder]

    def given_up(self, holder: Holder, unlock: Lock) -> None:
        self._unreported.set(holder, unlock)

    def left_over(self, holder: Holder) -> list[Lock]:
        """Return unlocks for the ranges that failed calls have gained and no call in progress has been granted."""
        needed = HeldLocks()
        for call in self._calls.get(holder, ()):
            for lock in call.granted:
                needed.set(holder, lock)
        unreported = [part for whose, part in self._unreported.of(holder.ino) if whose == holder]
        return [gap._replace(kind=LockKind.UNLOCK) for part in unreported for gap in needed.gaps(holder, part)]

    def open_requests(self, holder: Holder, locks: list[Lock]) -> list[LockRequest]:
        """Return the holder's requests in flight that overlap any of these locks."""
        return [
            request
            for call in self._calls.get(holder, ())
            if (request := call.last_request) is not None and not request.outcome.done()
            if any(map(request.lock.overlaps, locks))
        ]


def request_for(holder: Holder, lock: Lock, *, wait: bool, claimed: int | None = None) -> wire.SetLock:
    """Build a lock request. `claimed` is the generation of a lock that is being reclaimed."""
    return wire.SetLock(
        holder.ino,
        holder.owner,
        int(lock.kind),
        lock.start,
        lock.end,
        lock.pid,
        holder.flock,
        wait,
        claimed is not None,
        claimed or 0,
        lock.receipt,
    )
