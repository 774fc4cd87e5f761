"""Holds the commits that the log has and LMDB does not have yet, and overlays them on LMDB for readers.

An LMDB transaction copies every page on the path to each key and syncs twice, so many commits share one.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from heapq import merge
from operator import itemgetter
from typing import Final, NamedTuple

from dfslib.tree.transactions.engine import ReadTxn, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE

_FEW_KEYS: Final = 100
"""Up to this many keys are inserted one by one; for more, the list is sorted again."""


class Memtable(NamedTuple):
    """The combined writes of commits `first` to `last`, which are logged but not yet flushed to LMDB.

    It is immutable, so any thread can read it without a lock. `base` is the LINEAGE record of the commit before them,
    `keys` the sorted keys of `writes`, and `size` the bytes that they wrote.
    """

    base: bytes | None
    first: int
    last: int
    writes: Writes
    keys: Sequence[bytes]
    size: int

    def over(self, store: ReadTxn) -> ReadTxn:
        """Overlay these commits on a snapshot that began after this memtable was obtained.

        A snapshot that has moved past `base` already contains them.
        """
        if self.writes and store.get(LINEAGE) == self.base:
            return Overlay(store, self.last, self.writes, self.keys)
        return store


EMPTY: Final = Memtable(None, 0, 0, {}, (), 0)


class Overlay:
    """A `ReadTxn` that shows `writes` on top of a snapshot. `keys` are the sorted keys of `writes`."""

    def __init__(self, base: ReadTxn, number: int, writes: Writes, keys: Sequence[bytes]) -> None:
        self.number: Final = number
        self._base = base
        self._writes = writes
        self._keys = keys

    def get(self, key: bytes) -> bytes | None:
        return self._writes[key] if key in self._writes else self._base.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return scan_over(self._base, self._writes, self._keys, start, end)


def add_keys(keys: list[bytes], new: list[bytes]) -> None:
    """Insert new keys into a sorted list."""
    if len(new) > _FEW_KEYS:
        keys[:] = sorted(keys + new)
    else:
        for key in new:
            insort(keys, key)


def scan_over(
    base: ReadTxn, writes: Writes, keys: Sequence[bytes], start: bytes, end: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Scan a snapshot with `writes` on top. Later changes to `writes` do not affect the scan."""
    ours = {key: writes[key] for key in keys[bisect_left(keys, start) : bisect_left(keys, end)]}
    if not ours:
        return base.scan(start, end)
    theirs = (item for item in base.scan(start, end) if item[0] not in ours)
    kept = ((key, value) for key, value in ours.items() if value is not None)
    return merge(theirs, kept, key=itemgetter(0))
