"""Remembers the locks of ended sessions until a conflicting lock is granted. No I/O.

A mount that was disconnected for too long may reclaim these locks in its next session, because no other client can have
relied on their release. They block nobody.
"""

from __future__ import annotations

from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.sessions.locking.ranges import Held
from dfslib.namenode.sessions.locking.table import LockDomain

_LOCKS_MAX: Final = 1 << 16
"""The most locks that are remembered. The oldest are forgotten first, and then count as lost."""


class EndedLocks:
    def __init__(self) -> None:
        self._locks: dict[int, list[tuple[LockDomain, Held]]] = {}
        """By generation, oldest first."""
        self._places: dict[LockDomain, set[int]] = {}
        self._count = 0

    def add(self, generation: int, place: LockDomain, lock: Held) -> None:
        self._locks.setdefault(generation, []).append((place, lock))
        self._places.setdefault(place, set()).add(generation)
        self._count += 1
        while self._count > _LOCKS_MAX:
            self._drop(next(iter(self._locks)))

    def invalidate(self, place: LockDomain, by: Held) -> None:
        """Forget every generation with a lock that conflicts with the newly granted lock `by`."""
        for generation in list(self._places.get(place, ())):
            if any(at == place and lock.conflicts_with(by) for at, lock in self._locks[generation]):
                self._drop(generation)

    def inodes(self) -> set[InodeId]:
        return {place.ino for place in self._places}

    def may_claim(self, generation: int, place: LockDomain, wanted: Held) -> bool:
        """Return whether the same owner held this lock in an ended session, with no conflicting grant since.

        `generation` is 0 if the mount does not know it.
        """
        candidates = {generation} if generation else self._places.get(place, set())
        return any(
            at == place
            and lock.owner.number == wanted.owner.number
            and lock.write == wanted.write
            and lock.start <= wanted.start
            and wanted.end <= lock.end
            for candidate in candidates
            for at, lock in self._locks.get(candidate, ())
        )

    def _drop(self, generation: int) -> None:
        locks = self._locks.pop(generation)
        self._count -= len(locks)
        for place, _ in locks:
            generations = self._places.get(place, set())
            generations.discard(generation)
            if not generations:
                self._places.pop(place, None)
