"""Permission checks for a user along a path, as in path_resolution(7)."""

from __future__ import annotations

from dfslib.model import ROOT, Attr, InodeId, User
from dfslib.security.modes import EXECUTE, READ, SEARCH, may
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn


def may_read_open_file(user: User | None, attr: Attr) -> bool:
    """Return whether a user may read a file that is addressed by inode number.

    As in NFS, the owner always may, having perhaps opened it before a chmod. So may a user with execute permission,
    because running a program means reading it.
    """
    return may(user, attr, READ) or may(user, attr, EXECUTE) or (user is not None and user.uid == attr.uid)


def reaches(txn: ReadTxn, user: User | None, directory: InodeId) -> bool:
    """Return whether a user may search every ancestor of `directory`."""
    return user is None or directory == ROOT or can_search(txn, user, records.get_directory(txn, directory).parent)


def can_search(txn: ReadTxn, user: User | None, directory: InodeId) -> bool:
    """Return whether a user may search `directory` and all of its ancestors."""
    while user is not None:
        attr = records.get_directory(txn, directory)
        if not may(user, attr, SEARCH):
            return False
        if directory == ROOT:
            break
        directory = attr.parent
    return True
