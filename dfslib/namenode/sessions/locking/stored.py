"""Shows WebDAV's stored locks (tree/tree_locks.py) to the lock manager of the mounts.

To a mount, such a lock is both a flock and an fcntl lock on the whole file. It counts from before the transaction that
stores it until the one that deletes it has been committed, even if it has expired. That first transaction checks the
mounts' locks, so of two conflicting requests at least one sees the other.
"""

from __future__ import annotations

from functools import partial

from dfslib.errors import Unavailable
from dfslib.model import InodeId
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn
from dfslib.tree.tree_locks import TreeLock, ancestors, has_locks, scan_locks


class StoredLocks:
    def __init__(self, engine: MetadataReader) -> None:
        self._engine = engine
        self.pending: list[TreeLock] = []
        """The locks whose transactions are in flight."""

    def conflict(self, ino: InodeId, write: bool) -> bool | None:
        """Return whether the lock that conflicts with a mount's is exclusive, or None if none conflicts."""
        try:
            covering = self._engine.read(partial(self._covering, ino))
        except Unavailable:  # another namenode may be granting locks
            return True
        return next((lock.is_exclusive for lock in covering if write or lock.is_exclusive), None)

    def _covering(self, ino: InodeId, txn: ReadTxn) -> list[TreeLock]:
        if not self.pending and not has_locks(txn):
            return []
        above = ancestors(txn, ino)
        locks = [*self.pending, *(lock for one in (ino, *above) for lock in scan_locks(txn, one))]
        return [lock for lock in locks if lock.ino == ino or (lock.is_deep and lock.ino in above)]
