"""Tracks the inodes that a user's mount may use by number: those that it has looked up.

A name in the scope is not enough: a guessed number would reach files in a directory that may be searched but not
listed. So the session remembers the names through which it found each inode. They are checked again on every use,
because the file may have been moved out of the scope.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.model import InodeId, is_in_snapshot
from dfslib.namenode.operations.principal import Principal
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn

_NAMES_MAX: Final = 8
"""Names remembered per file. If none is valid, the mount reports a stale inode and the kernel repeats the lookup."""
_INODES_MAX: Final = 1 << 18
"""Inodes remembered, at about 300 bytes each. The oldest is evicted first.

A mount's `Release` removes none, because it may cross a reply that gives the mount the same inode again.
"""

Name = tuple[InodeId, bytes]
"""A directory and a name in it."""


def needs_lookup(who: Principal, ino: InodeId) -> bool:
    """Return whether the client may use a file by number only after it has looked the file up.

    A token without a uid may list its whole scope, so any name there is enough. But the name index of a snapshot does
    not say through which directory's snapshot a file is seen.
    """
    return who.user is not None or (who.scope.is_limited and is_in_snapshot(ino))


class Learned:
    """The names through which one session has found inodes.

    `is_open` returns whether the session has an inode open. An open inode stays usable wherever it is moved.
    """

    def __init__(self, is_open: Callable[[InodeId], bool]) -> None:
        self.is_open: Final = is_open
        self._names: dict[InodeId, tuple[Name, ...]] = {}

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """Remember that `name` in `parent` refers to `ino`."""
        before = self._names.get(ino, ())
        if (parent, name) not in before:
            self._names[ino] = (*before[1 - _NAMES_MAX :], (parent, name))
            if len(self._names) > _INODES_MAX:
                del self._names[next(iter(self._names))]

    def follow(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """Remember a name that another client has given to `ino`, if the session already knows that inode."""
        if ino in self._names:
            self.learn(parent, name, ino)

    def leads_to(self, txn: ReadTxn, ino: InodeId, is_inside: Callable[[InodeId], bool]) -> bool:
        """Return whether a remembered name still refers to `ino` from a directory for which `is_inside` is true."""
        return any(
            (dentry := records.get_dentry(txn, parent, name)) is not None and dentry.ino == ino and is_inside(parent)
            for parent, name in self._names.get(ino, ())
        )
