"""Locks on files: byte ranges as fcntl(2) has them, and whole files as flock(2) has. Pure.

The two kinds never meet. An owner is a mount's session and a number that the mount gave; ranges are inclusive.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from typing import Final, NamedTuple

from dfslib.model import InodeId
from dfslib.namenode.sessions.locking.ranges import Held, LockRanges, Owner

_DEADLOCK_STEPS: Final = 10_000
"""Owners looked at in search of a circle; who would need more waits, as on Linux after 10 (fs/locks.c)."""


class LockDomain(NamedTuple):
    """What locks of one kind meet on."""

    ino: InodeId
    flock: bool


class LockTable:
    """Every lock is in two places: with its owner's, and with those of its kind."""

    def __init__(self) -> None:
        self._kinds: dict[tuple[LockDomain, bool], LockRanges] = {}
        """By whether they are for writing."""
        self._owned: dict[str, dict[LockDomain, dict[Owner, LockRanges]]] = {}
        """By session."""
        self._counts: Counter[str] = Counter()

    def conflicts(self, place: LockDomain, wanted: Held) -> Iterator[Held]:
        """The locks that are in the way, by their start."""
        kinds = (True, False) if wanted.write else (True,)
        found = [
            self._kinds[place, write].meeting(wanted.start, wanted.end)
            for write in kinds
            if (place, write) in self._kinds
        ]
        locks = found[0] if len(found) == 1 else merge(*found, key=lambda lock: lock.start)
        return (lock for lock in locks if lock.owner != wanted.owner)

    def grant(self, place: LockDomain, lock: Held) -> None:
        """The owner has this from now on, in the place of what it had in the range. Neighbours of one kind become one,
        so that their number is bounded by what differs."""
        self.release(place, lock)
        for near in list(self._of(place, lock.owner).meeting(lock.start - 1, lock.end + 1)):
            if near.write == lock.write:
                self._remove(place, near)
                lock = lock._replace(start=min(near.start, lock.start), end=max(near.end, lock.end))
        self._add(place, lock)

    def release(self, place: LockDomain, lock: Held) -> None:
        """The owner has nothing in the range any more."""
        for held in list(self._of(place, lock.owner).meeting(lock.start, lock.end)):
            self._remove(place, held)
            if held.start < lock.start:
                self._add(place, held._replace(end=lock.start - 1))
            if lock.end < held.end:
                self._add(place, held._replace(start=lock.end + 1))

    def has(self, place: LockDomain, lock: Held) -> bool:
        """Whether the owner has all of this already, in one lock."""
        return any(
            held.write == lock.write and held.start <= lock.start and lock.end <= held.end
            for held in self._of(place, lock.owner).meeting(lock.start, lock.end)
        )

    def has_any(self, session: str, ino: InodeId) -> bool:
        """Whether a session has any lock on an inode."""
        owned = self._owned.get(session, {})
        return any(LockDomain(ino, flock) in owned for flock in (False, True))

    def of_session(self, session: str) -> Iterator[tuple[LockDomain, Held]]:
        for place, owners in self._owned.get(session, {}).items():
            for locks in owners.values():
                yield from ((place, lock) for lock in locks)

    def release_session(self, session: str) -> list[LockDomain]:
        """Where it had locks."""
        places = list(self._owned.pop(session, {}))
        for place in places:
            for write in (False, True):
                if (locks := self._kinds.get((place, write))) is not None:
                    locks.keep(lambda lock: lock.owner.session != session)
                    if not locks:
                        del self._kinds[place, write]
        del self._counts[session]
        return places

    def count(self, session: str) -> int:
        return self._counts[session]

    def _of(self, place: LockDomain, owner: Owner) -> LockRanges:
        return self._owned.get(owner.session, {}).get(place, {}).get(owner, _NONE)

    def _add(self, place: LockDomain, lock: Held) -> None:
        owners = self._owned.setdefault(lock.owner.session, {}).setdefault(place, {})
        owners.setdefault(lock.owner, LockRanges()).add(lock)
        self._kinds.setdefault((place, lock.write), LockRanges()).add(lock)
        self._counts[lock.owner.session] += 1

    def _remove(self, place: LockDomain, lock: Held) -> None:
        session = lock.owner.session
        places = self._owned[session]
        owners = places[place]
        owners[lock.owner].remove(lock)
        if not owners[lock.owner]:
            del owners[lock.owner]
        if not owners:
            del places[place]
        if not places:
            del self._owned[session]
        kind = self._kinds[place, lock.write]
        kind.remove(lock)
        if not kind:
            del self._kinds[place, lock.write]
        self._counts[session] -= 1


_NONE: Final = LockRanges()


def would_deadlock(waits_for: Callable[[Owner], Iterable[Owner]], owner: Owner) -> bool:
    """Whether `owner` would wait, directly or through others, for itself. `waits_for`: whom an owner waits for, several
    times perhaps."""
    seen: set[Owner] = set()
    pending = [iter(waits_for(owner))]
    for _ in range(_DEADLOCK_STEPS):
        while pending and (one := next(pending[-1], None)) is None:
            pending.pop()
        if not pending:
            return False
        if one == owner:
            return True
        if one is not None and one not in seen:
            seen.add(one)
            pending.append(iter(waits_for(one)))
    return False
