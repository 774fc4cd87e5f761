"""Checks that a file which a reader resolved by path still belongs to that path when the reader fetches its data.

Writing in place keeps the inode. So a file that was first moved and then overwritten has content that the original
path never had. And a file that was replaced may be gone, although the path always had a file.
"""

from __future__ import annotations

from typing import NamedTuple

from dfslib.errors import Exported, NameTooLong, NotADirectory, NotFound, Stale, TooManySymlinks
from dfslib.model import Attr, InodeId
from dfslib.tree.lookup import TreePath, find
from dfslib.tree.records import find_attr
from dfslib.tree.transactions.engine import ReadTxn


class ResolvedFile(NamedTuple):
    path: TreePath
    version: int

    def get_attr(self, txn: ReadTxn, ino: InodeId) -> Attr:
        """Return the file's attributes in this snapshot.

        Raises Stale if it is gone, or if its content has changed and the path no longer leads to it. The error reveals
        nothing about what the path now contains, because a reader may pass any path.
        """
        attr = find_attr(txn, ino)
        if attr is None or attr.is_sealed or (attr.version != self.version and not self._leads_to(txn, attr)):
            raise Stale(
                "the file was removed, or moved and changed, after its path was resolved: request the path again"
            )
        return attr

    def _leads_to(self, txn: ReadTxn, attr: Attr) -> bool:
        try:
            return find(txn, self.path).ino == attr.ino
        except (NotFound, NotADirectory, NameTooLong, TooManySymlinks, Exported):
            return False
