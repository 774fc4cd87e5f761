"""Compares inodes and trees by what a restore keeps, so that a restored copy equals its original.

Contents are equal if they are the same bytes of the same blocks. No data is read, so equal bytes that were written
separately count as different.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, Extent, FileType, InodeId, User
from dfslib.namenode.history.snapshots.past import Past
from dfslib.security.modes import LIST, may
from dfslib.tree import content, extents, records
from dfslib.tree.descriptions import carry_description
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.xattr import list_xattrs

_STEP: Final = 50
"""Pairs of entries per step: a few milliseconds of the event loop."""


def without_identity(attr: Attr) -> Attr:
    """Return the attributes without those in which a restored copy differs from its original."""
    none = InodeId(0)
    attr = replace(attr, lock=None)
    return replace(attr, ino=none, parent=none, project=none, version=0, atime_ns=0, ctime_ns=0, btime_ns=0)


def is_equal(old: ReadTxn, before: Attr, new: ReadTxn, after: Attr) -> bool:
    """Return whether two inodes have the same attributes and content. A directory's entries are not compared."""
    neutral = without_identity(before)
    if neutral != without_identity(after):
        return False
    xattrs = (carry_description(list_xattrs(txn, one.ino), one, neutral) for txn, one in ((old, before), (new, after)))
    if next(xattrs) != next(xattrs):
        return False
    if before.type is not FileType.FILE or (before.ino, before.version) == (after.ino, after.version):
        return True
    return (found := _extents(old, before)) is not None and found == _extents(new, after)


def _extents(txn: ReadTxn, file: Attr) -> list[Extent] | None:
    """Return a file's extents regardless of its pages, or None if the snapshot has lost them."""
    if not isinstance(txn, Past):
        return extents.join(content.read_extents(txn, file.ino))
    if txn.is_evicted(file.ino):
        return None
    return extents.join([one for _, page in txn.file(file.ino, file.size).scan(0, file.size) for one in page])


class TreeComparison:
    """Decides in steps whether two directories are equal, with everything in them. It stops at the first difference.

    A directory that `user` may not list counts as different.
    """

    def __init__(self, before: InodeId, after: InodeId, user: User | None) -> None:
        self._user = user
        self._waiting = [(before, after, b"")]
        """Pairs of directories, each with the last name that has been compared."""

    def step(self, old: ReadTxn, new: ReadTxn) -> bool | None:
        """Return the result, or None if it takes another step."""
        before, after, last = self._waiting.pop()
        one, other = records.find_attr(old, before), records.find_attr(new, after)
        if one is None or other is None or not (may(self._user, one, LIST) and is_equal(old, one, new, other)):
            return False
        olds = list(islice(records.scan_dentries(old, before, last), _STEP))
        news = list(islice(records.scan_dentries(new, after, last), _STEP))
        if [(name, entry.type) for name, entry in olds] != [(name, entry.type) for name, entry in news]:
            return False
        if len(olds) == _STEP:
            self._waiting.append((before, after, olds[-1][0]))
        for (_, first), (_, second) in zip(olds, news, strict=True):
            if first.type is FileType.DIRECTORY:
                self._waiting.append((first.ino, second.ino, b""))
            elif not is_equal(old, records.named_attr(old, first.ino), new, records.named_attr(new, second.ino)):
                return False
        return None if self._waiting else True
