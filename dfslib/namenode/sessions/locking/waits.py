"""Handles the lock requests of all sessions: grants them in arrival order, detects deadlocks, and refuses writes under
lost locks (generations.py).
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Final

from dfslib.errors import Deadlock, InvalidArgument, LockLost, TooManyLocks, WouldBlock
from dfslib.model import InodeId
from dfslib.namenode.access.reclaim_tokens import LockGrant
from dfslib.namenode.sessions.locking.ended import EndedLocks
from dfslib.namenode.sessions.locking.generations import LockGenerations
from dfslib.namenode.sessions.locking.ranges import Held, Owner
from dfslib.namenode.sessions.locking.table import LockDomain, LockTable, would_deadlock
from dfslib.wire.session import LOCK_END, GetLock, LockAnswer, SetLock

_READ: Final = 0
WRITE: Final = 1
UNLOCK: Final = 2
LOCKS_MAX: Final = 1 << 15
"""The limit per session. All are released in one step when it ends, which takes tens of milliseconds."""


class _Waiter:
    def __init__(self, seq: int, place: LockDomain, lock: Held) -> None:
        self.seq = seq
        self.place = place
        self.lock = lock
        self.granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()


class LockWaits:
    """The lock manager: grants file locks, queues requests that must wait, and handles reclaims after a restart.

    `next_generation` must return increasing numbers, also across namenode restarts. `stored` is `StoredLocks.conflict`.
    """

    def __init__(
        self, next_generation: Callable[[], int], stored: Callable[[InodeId, bool], bool | None] = lambda *_: None
    ) -> None:
        self._table = LockTable()
        self._stored = stored
        self.locked: Final = self._table.locked
        self.holders: Final = self._table.holders
        self._stamp = next_generation
        self._generations = LockGenerations(next_generation)
        self._proven: dict[str, dict[LockDomain, set[LockGrant]]] = {}
        """The grants that each session has proven with reclaim tokens. Kept until reclaiming ends."""
        self._ended = EndedLocks()
        self._waiters: dict[LockDomain, deque[_Waiter]] = {}
        self._waiting: dict[str, dict[int, _Waiter]] = {}
        """The waiters by session and request number."""
        self._owners: dict[Owner, list[_Waiter]] = {}
        """The waiters by owner."""
        self._reclaimed = asyncio.Event()
        self._admitted: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        """Until reclaiming ends, the events that let single sessions proceed."""
        self._overtaken: set[LockDomain] = set()
        """What those sessions have locked meanwhile. A late mount cannot reclaim its locks there."""
        self._early: dict[tuple[str, int], asyncio.Event] = {}
        """An event for each request that waits for reclaiming to end."""
        self._cancelled: set[tuple[str, int]] = set()
        """Cancelled requests, including those that have not started to wait yet."""

    def end_reclaims(self) -> None:
        """End the period after a start in which mounts reclaim their locks, and let other requests proceed."""
        self._reclaimed.set()
        self._proven.clear()
        self._overtaken.clear()
        for woken in (*self._early.values(), *self._admitted.values()):
            woken.set()
        self._admitted.clear()

    def admit(self, session: str) -> None:
        """End that period early for one session. The others can no longer reclaim the files that it locks."""
        self._admission(session).set()
        for (waiting, _), woken in self._early.items():
            if waiting == session:
                woken.set()

    def _admission(self, session: str) -> asyncio.Event:
        return self._reclaimed if self._reclaimed.is_set() else self._admitted[session]

    async def until_reclaims_end(self) -> None:
        await self._reclaimed.wait()

    def reclaimable(self) -> set[InodeId]:
        """Return the inodes whose locks the mounts of ended sessions may still reclaim."""
        return self._ended.inodes()

    def granted_elsewhere(self, ino: InodeId, *, write: bool) -> None:
        """Record the grant of a stored lock that covers an inode."""
        for flock in (False, True):
            self._ended.invalidate(LockDomain(ino, flock), Held(Owner("", 0), write, 0, LOCK_END, 0))

    def serve_all(self) -> None:
        """Grant the waiting requests that a stored lock no longer blocks."""
        for place in list(self._waiters):
            self._serve(place)

    def count(self, session: str) -> int:
        return self._table.count(session)

    def blockers(self, session: str, request: SetLock | GetLock) -> list[str]:
        """Return the sessions that hold locks which conflict with a valid request."""
        return list(dict.fromkeys(held.owner.session for held in self._table.conflicts(*_wanted(session, request))))

    def grant_of(self, session: str, request: SetLock) -> LockGrant | None:
        """Return a timestamped record of a lock that was just granted, for its reclaim token.

        Returns None if the owner has already released it: a later stamp than the next holder's would let it win a
        reclaim.
        """
        place, lock = _wanted(session, request)
        return LockGrant(self._stamp(), lock.write, lock.start, lock.end) if self._table.has(place, lock) else None

    async def get(self, session: str, request: GetLock) -> LockAnswer:
        place, wanted = _wanted(session, request)
        await self._admission(session).wait()
        for held in self._table.conflicts(place, wanted):
            return LockAnswer(True, held.write, held.start, held.end, held.pid)
        if (write := self._stored(place.ino, wanted.write)) is not None:
            return LockAnswer(True, write, 0, LOCK_END, 0)
        return LockAnswer(False)

    def check(self, session: str, ino: InodeId, generation: int) -> None:
        """Raise LockLost if writes under this generation are no longer acceptable. Safe to call from any thread."""
        if not self._generations.admits(session, ino, generation):
            raise LockLost

    async def acquire(
        self, session: str, seq: int, request: SetLock, *, recovering: bool = False, proven: LockGrant | None = None
    ) -> int:
        """Set or release a lock. Return the generation of the session's locks on the inode, or 0 if it has none.

        `recovering` means that the session predates this process and is reclaiming its locks. `proven` is the grant
        that the request's reclaim token proves.

        Raises WouldBlock, Deadlock, TooManyLocks, InvalidArgument, and LockLost if a lock cannot be reclaimed.
        """
        try:
            await self._acquire(session, seq, request, recovering, proven)
        finally:
            self._cancelled.discard((session, seq))
            self._early.pop((session, seq), None)
        return self._generations.of(session, request.ino)

    async def _acquire(
        self, session: str, seq: int, request: SetLock, recovering: bool, proven: LockGrant | None
    ) -> None:
        if request.kind not in (_READ, WRITE, UNLOCK):
            raise InvalidArgument(f"unknown lock type {request.kind}")
        place, lock = _wanted(session, request)
        if self._table.count(session) >= 2 * LOCKS_MAX and (request.kind, lock.start, lock.end) != (
            UNLOCK,
            0,
            LOCK_END,
        ):
            raise TooManyLocks  # reclaims add locks too, and so do unlocks that split one
        if request.kind == UNLOCK:
            self._release(place, lock)
            self._serve(place)
            return
        if request.reclaim:
            recovering = recovering and place not in self._overtaken
            if recovering and not self._reclaimed.is_set():
                self._overrule(place, lock, request.generation, proven)
            self._reclaim(place, lock, request.generation, recovering)
            return
        await self._until_reclaimed(session, seq)
        if self._table.count(session) >= LOCKS_MAX:
            raise TooManyLocks
        if self._is_free(place, lock):
            self._grant(place, lock)
            self._serve(place)  # a write lock may have become a read lock
            return
        if not request.wait or (session, seq) in self._cancelled:
            raise WouldBlock
        if not request.flock and would_deadlock(lambda owner: self._waits_for(owner, place, lock), lock.owner):
            raise Deadlock
        if request.flock:  # a conversion first releases the existing lock (flock(2))
            self._release(place, lock)
            self._serve(place)
        await self._wait(_Waiter(seq, place, lock))

    async def _until_reclaimed(self, session: str, seq: int) -> None:
        """Wait for the end of the lock reclaim period after a restart. Raises WouldBlock if cancelled first."""
        if self._reclaimed.is_set():
            return
        if not self._admission(session).is_set() and (session, seq) not in self._cancelled:
            await self._early.setdefault((session, seq), asyncio.Event()).wait()
        if not self._admission(session).is_set():
            raise WouldBlock

    def _reclaim(self, place: LockDomain, lock: Held, generation: int, recovering: bool) -> None:
        """Restore a lock from before the namenode started, or from an ended session if no conflicting lock was granted
        since. Raises LockLost.
        """
        session, ino = lock.owner.session, place.ino
        if not self._table.has(place, lock):  # otherwise this is a retry
            free = not any(self._table.conflicts(place, lock)) if recovering else self._is_free(place, lock)
            if not free or not (recovering or self._ended.may_claim(generation, place, lock)):
                self._generations.lost(session, ino, generation)
                raise LockLost
            self._table.grant(place, lock)
        self._generations.claimed(session, ino, generation)

    def _overrule(self, place: LockDomain, lock: Held, generation: int, proven: LockGrant | None) -> None:
        """Resolve conflicting lock reclaims after a restart, by dropping those granted earlier than `lock`.

        Such a claim is false, or comes from a session that ended after the restored metadata was archived. The reclaim
        tokens decide, because no client can have a token from after the grant of a lock that is still held. If neither
        side has a valid one, as after the loss of the root key, the stated generations decide.
        """
        stamp = 0
        if proven is not None and proven.write >= lock.write:
            stamp = proven.stamp
            grants = self._proven.setdefault(lock.owner.session, {}).setdefault(place, set())
            if len(grants) < 2 * LOCKS_MAX:
                grants.add(proven)
        for held in list(self._table.conflicts(place, lock)):
            session = held.owner.session
            older = self._generations.of(session, place.ino)
            if (self._last_proven(session, place, lock), older) < (stamp, generation):
                self._table.release(place, held)
                self._generations.lost(session, place.ino, older)

    def _last_proven(self, session: str, place: LockDomain, against: Held) -> int:
        """Return the newest stamp among a session's verified reclaim tokens that conflict with `against`, or 0."""
        return max(
            (
                grant.stamp
                for grant in self._proven.get(session, {}).get(place, ())
                if (grant.write or against.write) and grant.start <= against.end and against.start <= grant.end
            ),
            default=0,
        )

    def _is_free(self, place: LockDomain, lock: Held) -> bool:
        """Return whether nothing conflicts with a lock. An owner can always keep or downgrade what it has."""
        if any(self._table.conflicts(place, lock)):
            return False
        is_held = self._table.has(place, lock) or self._table.has(place, lock._replace(write=True))
        return is_held or self._stored(place.ino, lock.write) is None

    def _grant(self, place: LockDomain, lock: Held) -> None:
        self._table.grant(place, lock)
        self._generations.granted(lock.owner.session, place.ino)
        self._ended.invalidate(place, lock)
        if not self._reclaimed.is_set():
            self._overtaken.add(place)

    def _release(self, place: LockDomain, lock: Held) -> None:
        self._table.release(place, lock)
        if not self._table.has_any(lock.owner.session, place.ino):
            self._generations.released(lock.owner.session, place.ino)

    async def _wait(self, waiter: _Waiter) -> None:
        place, owner = waiter.place, waiter.lock.owner
        self._waiters.setdefault(place, deque()).append(waiter)
        self._waiting.setdefault(owner.session, {})[waiter.seq] = waiter
        self._owners.setdefault(owner, []).append(waiter)
        try:
            await waiter.granted
        except asyncio.CancelledError:
            if waiter.granted.done() and not waiter.granted.cancelled() and not waiter.granted.exception():
                self._release(place, waiter.lock)
            self._forget(place, waiter)
            self._serve(place)
            raise
        finally:
            self._waiting[owner.session].pop(waiter.seq)
            if not self._waiting[owner.session]:
                del self._waiting[owner.session]
            self._owners[owner].remove(waiter)
            if not self._owners[owner]:
                del self._owners[owner]

    def cancel(self, session: str, seq: int) -> None:
        """Cancel a lock request: it fails with WouldBlock if it is waiting, or as soon as it would have to wait."""
        self._cancelled.add((session, seq))
        if (woken := self._early.get((session, seq))) is not None:
            woken.set()
        waiter = self._waiting.get(session, {}).get(seq)
        if waiter is not None and not waiter.granted.done():
            waiter.granted.set_exception(WouldBlock())
            self._drop_done(waiter.place)

    def drop_session(self, session: str) -> None:
        for waiter in self._waiting.get(session, {}).values():
            if not waiter.granted.done():
                waiter.granted.set_exception(WouldBlock())
        for place, lock in self._table.of_session(session):
            if generation := self._generations.of(session, place.ino):
                self._ended.add(generation, place, lock)
        self._generations.ended(session)
        for place in {*self._table.release_session(session), *self._waiters}:
            self._drop_done(place)
            self._serve(place)

    def _serve(self, place: LockDomain) -> None:
        """Grant every waiting request that no longer conflicts, in arrival order."""
        for waiter in list(self._waiters.get(place, ())):
            if not waiter.granted.done() and self._is_free(place, waiter.lock):
                self._grant(place, waiter.lock)
                waiter.granted.set_result(None)
        self._drop_done(place)

    def _drop_done(self, place: LockDomain) -> None:
        waiters = deque(waiter for waiter in self._waiters.get(place, ()) if not waiter.granted.done())
        if waiters:
            self._waiters[place] = waiters
        else:
            self._waiters.pop(place, None)

    def _forget(self, place: LockDomain, gone: _Waiter) -> None:
        waiters = deque(waiter for waiter in self._waiters.get(place, ()) if waiter is not gone)
        if waiters:
            self._waiters[place] = waiters
        else:
            self._waiters.pop(place, None)

    def _waits_for(self, owner: Owner, place: LockDomain, wanted: Held) -> Iterator[Owner]:
        """Yield the lock owners that `owner` waits for, counting `wanted` as a request that is waiting."""
        if owner == wanted.owner:
            yield from (held.owner for held in self._table.conflicts(place, wanted))
            return
        for waiter in self._owners.get(owner, ()):
            if not waiter.place.flock and not waiter.granted.done():
                yield from (held.owner for held in self._table.conflicts(waiter.place, waiter.lock))


def _wanted(session: str, request: SetLock | GetLock) -> tuple[LockDomain, Held]:
    """Return the domain and lock that a request describes. Raises InvalidArgument."""
    owner = Owner(session, request.owner)
    if isinstance(request, GetLock):
        return LockDomain(request.ino, flock=False), Held(owner, request.write, *_range(request.start, request.end), 0)
    start, end = (0, LOCK_END) if request.flock else _range(request.start, request.end)
    return LockDomain(request.ino, request.flock), Held(owner, request.kind == WRITE, start, end, request.pid)


def _range(start: int, end: int) -> tuple[int, int]:
    if not 0 <= start <= end:
        raise InvalidArgument("invalid lock range: the start must be between 0 and the end")
    return start, min(end, LOCK_END)
