"""A file as a reader has found it by a path, and whether its bytes are still that path's when he comes for them.

A file keeps its inode when it is written anew. One that was moved first has bytes then that the path never had.
One that was replaced by a rename may be gone, although the path has always had a file.
"""

from __future__ import annotations

from typing import NamedTuple

from dfslib.errors import Exported, NameTooLong, NotADirectory, NotFound, Stale, TooManySymlinks
from dfslib.model import Attr, InodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace.lookup import TreePath, find
from dfslib.namenode.namespace.records import find_attr


class Sighting(NamedTuple):
    path: TreePath
    version: int

    def get_attr(self, txn: ReadTxn, ino: InodeId) -> Attr:
        """Of the file, in this snapshot. Raises Stale where it is gone, or has another content and the path no longer
        leads to it. What the path has instead is not told: a reader may name any path here."""
        attr = find_attr(txn, ino)
        if attr is None or (attr.version != self.version and not self._leads_to(txn, attr)):
            raise Stale("the file is gone, or was moved and changed, since it was found here: ask for its path again")
        return attr

    def _leads_to(self, txn: ReadTxn, attr: Attr) -> bool:
        try:
            return find(txn, self.path).ino == attr.ino
        except (NotFound, NotADirectory, NameTooLong, TooManySymlinks, Exported):
            return False
