"""A file as a reader has found it by a path, and whether its bytes are still that path's when he comes for them.

A file keeps its inode when it is written anew. One that was moved first has bytes then that the path never had.
"""

from __future__ import annotations

from typing import NamedTuple

from dfslib.errors import Exported, NameTooLong, NotADirectory, NotFound, Stale, TooManySymlinks
from dfslib.model import Attr
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace.lookup import TreePath, find


class Sighting(NamedTuple):
    path: TreePath
    version: int

    def require(self, txn: ReadTxn, attr: Attr) -> None:
        """`attr`: of the file, in this snapshot. Raises Stale where it has another content, and the path no longer
        leads to it."""
        if attr.version != self.version and not self._leads_to(txn, attr):
            raise Stale("the file was moved or removed, and changed, since it was found here: ask for its path again")

    def _leads_to(self, txn: ReadTxn, attr: Attr) -> bool:
        try:
            return find(txn, self.path).ino == attr.ino
        except (NotFound, NotADirectory, NameTooLong, TooManySymlinks, Exported):
            return False
