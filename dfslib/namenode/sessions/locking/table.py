"""The table of file locks: byte ranges as in fcntl(2), and whole files as in flock(2). No I/O.

The two kinds never conflict. An owner is a session and a number that its mount chose. Ranges are inclusive.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from heapq import merge
from typing import Final, NamedTuple

from dfslib.model import InodeId
from dfslib.namenode.sessions.locking.ranges import Held, LockRanges, Owner

_DEADLOCK_STEPS: Final = 10_000
"""The most owners examined in search of a cycle. Beyond that the request waits, as on Linux after 10 (fs/locks.c)."""


class LockDomain(NamedTuple):
    """An inode and a kind of lock. Only locks in the same domain can conflict."""

    ino: InodeId
    flock: bool


class LockTable:
    """All granted file locks, indexed both by owner and by inode, lock kind and mode."""

    def __init__(self) -> None:
        self._kinds: dict[tuple[LockDomain, bool], LockRanges] = {}
        """By domain and by whether they are write locks."""
        self._owned: dict[str, dict[LockDomain, dict[Owner, LockRanges]]] = {}
        """By session."""
        self._counts: Counter[str] = Counter()

    def conflicts(self, place: LockDomain, wanted: Held) -> Iterator[Held]:
        """Yield the locks that conflict with `wanted`, sorted by start."""
        kinds = (True, False) if wanted.write else (True,)
        found = [
            self._kinds[place, write].overlapping(wanted.start, wanted.end)
            for write in kinds
            if (place, write) in self._kinds
        ]
        locks = found[0] if len(found) == 1 else merge(*found, key=lambda lock: lock.start)
        return (lock for lock in locks if lock.owner != wanted.owner)

    def grant(self, place: LockDomain, lock: Held) -> None:
        """Give a lock to its owner, replacing the owner's locks in that range.

        Adjacent locks of the same mode are merged, which bounds their number.
        """
        self.release(place, lock)
        for near in list(self._of(place, lock.owner).overlapping(lock.start - 1, lock.end + 1)):
            if near.write == lock.write:
                self._remove(place, near)
                lock = lock._replace(start=min(near.start, lock.start), end=max(near.end, lock.end))
        self._add(place, lock)

    def release(self, place: LockDomain, lock: Held) -> None:
        """Remove the lock's range from its owner's locks."""
        for held in list(self._of(place, lock.owner).overlapping(lock.start, lock.end)):
            self._remove(place, held)
            if held.start < lock.start:
                self._add(place, held._replace(end=lock.start - 1))
            if lock.end < held.end:
                self._add(place, held._replace(start=lock.end + 1))

    def has(self, place: LockDomain, lock: Held) -> bool:
        """Return whether a single lock of the owner covers this one, in the same mode."""
        return any(
            held.write == lock.write and held.start <= lock.start and lock.end <= held.end
            for held in self._of(place, lock.owner).overlapping(lock.start, lock.end)
        )

    def has_any(self, session: str, ino: InodeId) -> bool:
        """Return whether a session has any lock on an inode."""
        owned = self._owned.get(session, {})
        return any(LockDomain(ino, flock) in owned for flock in (False, True))

    def locked(self, ino: InodeId | None, write: bool) -> list[InodeId]:
        """Return the inodes, or only `ino`, with a lock that conflicts with a whole-file lock of either kind.

        Safe to call from any thread.
        """
        modes = (True, False) if write else (True,)
        if ino is None:
            return [place.ino for place, mode in self._kinds.copy() if mode in modes]
        is_locked = any((LockDomain(ino, flock), mode) in self._kinds for flock in (False, True) for mode in modes)
        return [ino] if is_locked else []

    def holders(self, ino: InodeId) -> list[str]:
        """Return the sessions that have a lock on an inode."""
        return [session for session in self._owned if self.has_any(session, ino)]

    def of_session(self, session: str) -> Iterator[tuple[LockDomain, Held]]:
        for place, owners in self._owned.get(session, {}).items():
            for locks in owners.values():
                yield from ((place, lock) for lock in locks)

    def release_session(self, session: str) -> list[LockDomain]:
        """Remove all locks of a session, and return their domains."""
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
    """Return whether `owner` would wait for itself, directly or through others.

    `waits_for` returns the owners that block an owner, possibly with duplicates.
    """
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
