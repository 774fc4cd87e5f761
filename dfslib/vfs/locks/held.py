"""Records the locks that this mount's programs hold, so that they can be reclaimed from a namenode. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from dfslib.model import InodeId
from dfslib.vfs.filesystem import Handle, Lock, LockKind, LockOwner


class Holder(NamedTuple):
    ino: InodeId
    owner: LockOwner
    flock: bool


class LockedThrough:
    """Records, for each open file, the holders that have locked through it."""

    def __init__(self) -> None:
        self._holders: dict[Handle, set[Holder]] = {}

    def add(self, handle: Handle, holder: Holder) -> None:
        self._holders.setdefault(handle, set()).add(holder)

    def knows(self, handle: Handle) -> bool:
        return handle in self._holders

    def drop(self, holder: Holder) -> None:
        """Remove a holder that has no locks left."""
        for holders in self._holders.values():
            holders.discard(holder)

    def close(self, handle: Handle) -> Iterator[Holder]:
        """Handle the last close of an open file, and yield the holders whose locks end with it."""
        for holder in self._holders.pop(handle, ()):
            # Another open file may have reused the owner id and taken a lock too.
            if not any(holder in holders for holders in self._holders.values()):
                yield holder


class HeldLocks:
    def __init__(self) -> None:
        self._locks: dict[Holder, list[Lock]] = {}
        self._holders: dict[InodeId, set[Holder]] = {}
        self._generations: dict[InodeId, int] = {}

    def set(self, holder: Holder, lock: Lock, generation: int = 0) -> None:
        """Record a granted lock, or an UNLOCK. `generation` is the lock generation from the grant, or 0."""
        kept: list[Lock] = []
        for old in self._locks.get(holder, []):
            if not old.overlaps(lock):
                kept.append(old)
                continue
            if old.start < lock.start:
                kept.append(old._replace(end=lock.start - 1))
            if lock.end < old.end:
                kept.append(old._replace(start=lock.end + 1))
        if lock.kind is not LockKind.UNLOCK:
            kept.append(lock)
        if not kept:
            self.drop(holder)
            return
        self._locks[holder] = sorted(kept, key=lambda one: one.start)
        self._holders.setdefault(holder.ino, set()).add(holder)
        self.granted(holder.ino, generation)

    def downgrade(self, holder: Holder, lock: Lock) -> None:
        """Turn the write locks within a range into read locks. They keep their reclaim tokens."""
        for held in list(self._locks.get(holder, ())):
            if held.kind is LockKind.WRITE and held.overlaps(lock):
                start, end = max(held.start, lock.start), min(held.end, lock.end)
                self.set(holder, held._replace(kind=LockKind.READ, start=start, end=end))

    def granted(self, ino: InodeId, generation: int) -> None:
        """Record a grant's generation. Replies may arrive out of order, so the highest counts."""
        if ino in self._holders:
            self._generations[ino] = max(self._generations.get(ino, 0), generation)

    def holds(self, holder: Holder) -> bool:
        return holder in self._locks

    def count(self, holder: Holder) -> int:
        """Return the number of the holder's ranges."""
        return len(self._locks.get(holder, ()))

    def writes_within(self, holder: Holder, lock: Lock) -> bool:
        """Return whether the holder has a write lock on any of the lock's bytes."""
        return any(held.kind is LockKind.WRITE and held.overlaps(lock) for held in self._locks.get(holder, ()))

    def gaps(self, holder: Holder, lock: Lock) -> list[Lock]:
        """Return the parts of the lock on which the holder has no lock of either kind."""
        found, start = [], lock.start
        for held in self._locks.get(holder, ()):
            if held.start > lock.end:
                break
            if start < held.start:
                found.append(lock._replace(start=start, end=held.start - 1))
            start = max(start, held.end + 1)
        return [*found, lock._replace(start=start)] if start <= lock.end else found

    def drop(self, holder: Holder) -> None:
        self._locks.pop(holder, None)
        holders = self._holders.get(holder.ino, set())
        holders.discard(holder)
        if not holders:
            self._holders.pop(holder.ino, None)
            self._generations.pop(holder.ino, None)

    def generation(self, ino: InodeId) -> int:
        """Return the inode's lock generation, or 0 if nothing is held or the namenode sent none."""
        return self._generations.get(ino, 0)

    def inodes(self) -> list[InodeId]:
        return list(self._holders)

    def of(self, ino: InodeId) -> list[tuple[Holder, Lock]]:
        return [(holder, lock) for holder in self._holders.get(ino, ()) for lock in self._locks[holder]]
