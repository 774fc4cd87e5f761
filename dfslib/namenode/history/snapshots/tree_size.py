"""Adds up the files below a directory, live or old, in short steps."""

from __future__ import annotations

from itertools import islice
from typing import Final

from dfslib.model import FileType, InodeId, User
from dfslib.security.modes import LIST, may
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn

_STEP: Final = 200
"""Entries per step: a few milliseconds of the event loop."""


class TreeSize:
    """Counts about `limit` entries below `top`. `is_partial` is set if there are more, or `user` may not list some."""

    def __init__(self, top: InodeId, user: User | None, limit: int) -> None:
        self._user = user
        self._waiting = [(top, b"")]
        self.left = limit
        self.files = self.bytes = 0
        self.is_partial = False

    @property
    def is_done(self) -> bool:
        return not self._waiting

    def step(self, txn: ReadTxn) -> None:
        until = self.left - _STEP
        while self._waiting and self.left > until:
            self._count(txn, *self._waiting.pop())
        if self._waiting and self.left <= 0:
            self._waiting, self.is_partial = [], True

    def _count(self, txn: ReadTxn, directory: InodeId, after: bytes) -> None:
        if self.left <= 0 or (attr := records.find_attr(txn, directory)) is None or not may(self._user, attr, LIST):
            self.is_partial = True
            return
        limit = min(self.left, _STEP)
        entries = list(islice(records.scan_dentries(txn, directory, after), limit + 1))
        if len(entries) > limit:
            self._waiting.append((directory, entries[limit - 1][0]))
        for _, dentry in entries[:limit]:
            self.left -= 1
            if dentry.type is FileType.DIRECTORY:
                self._waiting.append((dentry.ino, b""))
            else:
                self.files += 1
                self.bytes += records.named_attr(txn, dentry.ino).size if dentry.type is FileType.FILE else 0
