"""Checks a WebDAV request against the locks on what it changes (RFC 4918, 7). Other protocols ignore those locks."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol

from dfslib.errors import WouldBlock
from dfslib.model import ROOT, Attr, InodeId
from dfslib.tree import records
from dfslib.tree.lookup import Location
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.tree_locks import TreeLock, below, has_locks, scan_locks


class LockedOnMount(WouldBlock):
    """A program on a mount has a conflicting lock on the file `ino`."""

    ino = InodeId(0)


class LockManager(Protocol):
    def locked_on_mounts(self, ino: InodeId | None, write: bool) -> Collection[InodeId]:
        """Return the file, or with None all files, on which a mount has a lock that conflicts with this kind."""
        ...

    def now_ns(self) -> int:
        """Return the time by which locks expire."""
        ...


class Locks(NamedTuple):
    """The locks as one request sees them. It submits the lock `tokens`, and `holder` is the id of its access token."""

    manager: LockManager
    holder: str
    tokens: frozenset[str]

    def on(self, txn: ReadTxn, ino: InodeId | None) -> list[TreeLock]:
        """Return the locks on an inode, or all locks, except those that have expired."""
        now_ns = self.manager.now_ns()
        return [lock for lock in scan_locks(txn, ino) if lock.expires_ns > now_ns]

    def on_parent(self, txn: ReadTxn, location: Location) -> list[TreeLock]:
        """Return the locks that cover the directory of an entry."""
        return [
            lock
            for ino in (directories_above(txn, location) if has_locks(txn) else ())
            for lock in self.on(txn, ino)
            if lock.is_deep or ino == location.parent
        ]

    def covering(self, txn: ReadTxn, location: Location) -> list[TreeLock]:
        """Return the locks that cover an entry, which need not exist."""
        inherited = [lock for lock in self.on_parent(txn, location) if lock.is_deep]
        return inherited if location.attr is None else inherited + self.on(txn, location.attr.ino)

    def below(self, txn: ReadTxn, attr: Attr) -> list[TreeLock]:
        locks = self.on(txn, None) if attr.is_dir else []
        inside = below(txn, attr.ino, {lock.ino for lock in locks})
        return [lock for lock in locks if lock.ino in inside]

    def is_submitted(self, lock: TreeLock) -> bool:
        """Return whether the request may use a lock. Its token is not enough, because others can discover that."""
        return lock.token in self.tokens and lock.holder == self.holder

    def require_writable(self, txn: ReadTxn, location: Location) -> None:
        """Raise WouldBlock if a lock forbids changing an entry's file, or creating the entry."""
        if location.attr is None:
            self._require_one(self.on_parent(txn, location))
        else:
            self._require_one(self.covering(txn, location))
            self.require_free_on_mounts(txn, location.attr, is_deep=False)

    def require_removable(self, txn: ReadTxn, location: Location, attr: Attr) -> list[TreeLock]:
        """Raise WouldBlock if a lock forbids removing a name. Return the locks on and below it, which end with it."""
        self._require_one(self.on_parent(txn, location))
        self._require_one(self.covering(txn, location))
        inside = self.below(txn, attr)
        unlocked = {lock.ino for lock in inside if self.is_submitted(lock)}
        self._require_one([lock for lock in inside if lock.ino not in unlocked])
        self.require_free_on_mounts(txn, attr, is_deep=True)
        return [*self.on(txn, attr.ino), *inside]

    def require_free_on_mounts(self, txn: ReadTxn, attr: Attr, *, is_deep: bool, write: bool = True) -> None:
        if not attr.is_dir:
            locked = self.manager.locked_on_mounts(attr.ino, write)
        else:
            locked = below(txn, attr.ino, self.manager.locked_on_mounts(None, write)) if is_deep else ()
        for ino in locked:
            error = LockedOnMount("a program on a mount has locked the file, or one in the collection")
            error.ino = ino
            raise error

    def _require_one(self, locks: Sequence[TreeLock]) -> None:
        """Require one of the locks, and each exclusive one. A rename on a mount can put a file under two of those."""
        missing = [lock for lock in locks if not self.is_submitted(lock)]
        if missing and (len(missing) == len(locks) or any(lock.is_exclusive for lock in missing)):
            raise WouldBlock("the resource is locked, and the request does not have the lock's token")


def directories_above(txn: ReadTxn, location: Location) -> list[InodeId]:
    """Return the directories on the literal path to an entry, from the root on."""
    above = [location.parent] if location.name else []
    while above and above[-1] != ROOT:
        above.append(records.get_directory(txn, above[-1]).parent)
    return above[::-1]
