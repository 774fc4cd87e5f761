"""The locks that programs of this mount hold, so that a namenode that does not know them any more can be told. Pure."""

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
    """Who may hold what was locked through an open file."""

    def __init__(self) -> None:
        self._holders: dict[Handle, set[Holder]] = {}

    def add(self, handle: Handle, holder: Holder) -> None:
        self._holders.setdefault(handle, set()).add(holder)

    def knows(self, handle: Handle) -> bool:
        return handle in self._holders

    def drop(self, holder: Holder) -> None:
        """It holds nothing."""
        for holders in self._holders.values():
            holders.discard(holder)

    def close(self, handle: Handle) -> Iterator[Holder]:
        """An open file is closed for good: whose locks go with it, if there are any still."""
        for holder in self._holders.pop(handle, ()):
            # An owner's number may be another open file's by now, which has locked as well.
            if not any(holder in holders for holders in self._holders.values()):
                yield holder


class HeldLocks:
    def __init__(self) -> None:
        self._locks: dict[Holder, list[Lock]] = {}
        self._holders: dict[InodeId, set[Holder]] = {}
        self._generations: dict[InodeId, int] = {}

    def set(self, holder: Holder, lock: Lock, generation: int = 0) -> None:
        """This lock was granted, or, with UNLOCK, given up. `generation`: of the mount's locks on the inode, as the
        namenode told with the grant; 0 of one that tells none."""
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
        """Turn the write locks within a range into read locks. They keep their receipts."""
        for held in list(self._locks.get(holder, ())):
            if held.kind is LockKind.WRITE and held.overlaps(lock):
                start, end = max(held.start, lock.start), min(held.end, lock.end)
                self.set(holder, held._replace(kind=LockKind.READ, start=start, end=end))

    def granted(self, ino: InodeId, generation: int) -> None:
        """Answers may come in another order than grants: the last generation counts."""
        if ino in self._holders:
            self._generations[ino] = max(self._generations.get(ino, 0), generation)

    def holds(self, holder: Holder) -> bool:
        return holder in self._locks

    def writes_within(self, holder: Holder, lock: Lock) -> bool:
        """Whether it holds a write lock on some of the lock's bytes."""
        return any(held.kind is LockKind.WRITE and held.overlaps(lock) for held in self._locks.get(holder, ()))

    def gaps(self, holder: Holder, lock: Lock) -> list[Lock]:
        """The parts of the lock of which it holds nothing, of either kind."""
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
        """0 where nothing is held, or the namenode tells none."""
        return self._generations.get(ino, 0)

    def inodes(self) -> list[InodeId]:
        return list(self._holders)

    def of(self, ino: InodeId) -> list[tuple[Holder, Lock]]:
        return [(holder, lock) for holder in self._holders.get(ino, ()) for lock in self._locks[holder]]
