"""Finds the path of an inode for the audit log.

The metadata leads from names to inodes only. Mounts refer to files by number, so this remembers the names under which
they saw them. Each is checked before it is used.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from dfslib.model import ROOT, InodeId
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn

_NAMES_MAX: Final = 1 << 17
"""The most names in each of the cache's two generations; about 300 bytes each."""
_PRELOAD_MAX: Final = 1 << 16
"""Entries read once, for mounts that saw their files before this process started. Commits wait meanwhile."""
_DEPTH_MAX: Final = 256
"""The most components in a logged path. Renames can nest directories without limit."""


class KnownNames:
    """A bounded cache from inode numbers to the directory entries under which they were last seen.

    `learn` may be called from any thread, `path` only from the one that commits. Two generations bound the memory
    without a lock: a race can only drop older names early.
    """

    def __init__(self) -> None:
        self._recent: dict[InodeId, tuple[InodeId, bytes]] = {}
        self._older: dict[InodeId, tuple[InodeId, bytes]] = {}
        self._is_preloaded = False

    def learn(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        self._recent[ino] = (parent, name)
        if len(self._recent) > _NAMES_MAX:
            self._older, self._recent = self._recent, {}

    def path(self, txn: ReadTxn, ino: InodeId, *below: bytes) -> bytes:
        """Return the path of `ino`, followed by `below`. It starts with `inode:N` if that inode has no known name."""
        names = [*reversed(below)]
        while ino != ROOT and len(names) < _DEPTH_MAX and (found := self._find(txn, ino)) is not None:
            ino, name = found
            names.append(name)
        return b"/".join([b"" if ino == ROOT else b"inode:%d" % ino, *reversed(names)]) or b"/"

    def _find(self, txn: ReadTxn, ino: InodeId) -> tuple[InodeId, bytes] | None:
        if (known := self._checked(txn, ino)) is not None:
            return known
        attr = records.find_attr(txn, ino)
        if attr is None or not attr.nlink:
            return None
        if attr.is_dir:
            for name, dentry in records.scan_dentries(txn, attr.parent):
                self.learn(attr.parent, name, dentry.ino)
                if dentry.ino == ino:
                    break
        elif not self._is_preloaded:
            self._is_preloaded = True
            for parent, name, dentry in islice(records.scan_all_dentries(txn), _PRELOAD_MAX):
                self.learn(parent, name, dentry.ino)
        return self._checked(txn, ino)

    def _checked(self, txn: ReadTxn, ino: InodeId) -> tuple[InodeId, bytes] | None:
        known = self._recent.get(ino) or self._older.get(ino)
        if known is None or (dentry := records.get_dentry(txn, *known)) is None or dentry.ino != ino:
            return None
        self.learn(*known, ino)
        return known
