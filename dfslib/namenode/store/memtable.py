"""Commits that a log has and LMDB has not yet, and what a reader sees of both together.

A commit of LMDB's writes anew each page on the way to each key, and waits for the disk twice. So it is made for many of
ours at a time, and until then they lie over it, in memory.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from heapq import merge
from operator import itemgetter
from typing import Final, NamedTuple

from dfslib.namenode.metadata.engine import ReadTxn, Writes
from dfslib.namenode.metadata.lineage import LINEAGE

_FEW_KEYS: Final = 100
"""So many are put into their places one by one."""


class Memtable(NamedTuple):
    """The commits `first` to `last`. It never changes, so that any thread reads it without a lock.

    `base`: the record of the commit before them (LINEAGE); `writes`: what they come to together; `keys`: those of
    `writes`, in order; `size`: the bytes that they have written.
    """

    base: bytes | None
    first: int
    last: int
    writes: Writes
    keys: Sequence[bytes]
    size: int

    def over(self, store: ReadTxn) -> ReadTxn:
        """The last commit, of a snapshot that was begun after this memtable was taken. One that has gone on from `base`
        has these commits by itself."""
        if self.writes and store.get(LINEAGE) == self.base:
            return Overlay(store, self.last, self.writes, self.keys)
        return store


EMPTY: Final = Memtable(None, 0, 0, {}, (), 0)


class Overlay:
    """A ReadTxn: a snapshot with writes laid over it. `keys`: as a memtable's."""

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
    """Put new keys among sorted ones."""
    if len(new) > _FEW_KEYS:
        keys[:] = sorted(keys + new)
    else:
        for key in new:
            insort(keys, key)


def scan_over(
    base: ReadTxn, writes: Writes, keys: Sequence[bytes], start: bytes, end: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """`Overlay.scan`, with the writes as they are now."""
    ours = {key: writes[key] for key in keys[bisect_left(keys, start) : bisect_left(keys, end)]}
    if not ours:
        return base.scan(start, end)
    theirs = (item for item in base.scan(start, end) if item[0] not in ours)
    kept = ((key, value) for key, value in ours.items() if value is not None)
    return merge(theirs, kept, key=itemgetter(0))
