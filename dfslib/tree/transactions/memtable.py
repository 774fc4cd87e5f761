"""Holds the commits that the log has and LMDB does not have yet, and overlays them on LMDB for readers.

An LMDB transaction copies every page on the path to each key and syncs twice, so many commits share one.
"""

from __future__ import annotations

from typing import Final

import msgspec

from dfslib.tree.transactions.engine import ReadTxn, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE
from dfslib.tree.transactions.overlay import Overlay


class Memtable(msgspec.Struct, frozen=True):
    """Commits `first` to `last`, which are logged but not yet flushed to LMDB.

    It is an immutable list, newest first, so any thread can read it without a lock and a commit copies nothing.
    `newest` are the writes since `earlier`. `base` is the LINEAGE record of the commit before `first`. `key_count` is
    the number of different keys that the commits wrote, and `size` the bytes.
    """

    base: bytes | None
    first: int
    last: int
    key_count: int
    size: int
    newest: Writes
    earlier: Memtable | None = None

    def writes(self, after: int = 0) -> dict[bytes, bytes | None]:
        """Return the combined writes of the commits after number `after`."""
        wanted: list[Writes] = []
        commits: Memtable | None = self
        while commits is not None and commits.last > after:
            wanted.append(commits.newest)
            commits = commits.earlier
        combined: dict[bytes, bytes | None] = {}
        for writes in reversed(wanted):
            combined.update(writes)
        return combined

    def over(self, store: ReadTxn) -> ReadTxn:
        """Overlay these commits on a snapshot that began after this memtable was obtained.

        A snapshot that has moved past `base` already contains them.
        """
        if self.key_count and store.get(LINEAGE) == self.base:
            return Overlay(store, self.last, self.writes())
        return store


EMPTY: Final = Memtable(None, 0, 0, 0, 0, {})
