"""Finds the ends of files that have come in many small pieces, as those of logs do, for compaction to make one of each.

Each piece is an extent, and mostly a block. All extents of a chunk are written anew with each append, so without this a
line a second would cost megabytes of metadata a second after a day.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import dropwhile
from typing import Final

from dfslib.model import SHORT_EXTENT_BYTES, TAIL_BYTES, Extent, InodeId
from dfslib.namenode.blocks.moving import MOVING, PIECES_MAX, UsedPiece
from dfslib.namenode.metadata.engine import ReadTxn, Writes
from dfslib.namenode.namespace import keys, records

_PIECES_MIN: Final = 16
_BACKLOG_MIN: Final = 256
"""Elsewhere than at the end. Slow downloads may break off at these, and a database's pages are to move rarely."""
_SKIPPED_MAX: Final = 32
"""Extents that were merged before, and have a backlog before them."""
_GROWTH: Final = 4
"""A byte is moved only into an extent that is so many times as long as its own: a handful of times in all."""
_EXTENT_BYTES: Final = 5
"""No extent has fewer in a chunk's record."""


class Tails:
    """Keeps nothing durable: a file that is written to again is looked at again."""

    def __init__(self) -> None:
        self._written: set[bytes] = set()

    def note(self, transactions: Sequence[tuple[object, Writes]]) -> None:
        """A `Watch` of the engine, called in any thread."""
        for by, writes in transactions:
            if by is not MOVING:
                for key, value in writes.items():
                    if value and len(value) >= _PIECES_MIN * _EXTENT_BYTES and key.startswith(keys.CHUNKS):
                        self._written.add(key)

    def take(self) -> list[bytes]:
        """The keys of the chunks with many extents that were written since the last call, in order."""
        return sorted(self._written.pop() for _ in range(len(self._written)))


def tail_of(txn: ReadTxn, chunk_key: bytes) -> list[UsedPiece]:
    """The last pieces of a file's last chunk that are worth being made one, in the file's order; or none."""
    ino, index = InodeId(keys.owner(chunk_key)), keys.chunk_index(chunk_key)
    attr = records.find_attr(txn, ino)
    if attr is None or not attr.nlink or index != keys.chunk_of(attr.size - 1):
        return []
    least = _PIECES_MIN
    for run in _runs(txn, records.get_chunk(txn, ino, index)):
        if chosen := run[_worth_moving([extent.length for extent in run], least)]:
            return [
                UsedPiece(one.block, one.block_offset, one.block_offset + one.length, ino, one.offset)
                for one in reversed(chosen)
            ]
        least = _BACKLOG_MIN
    return []


def _runs(txn: ReadTxn, extents: Sequence[Extent]) -> Iterator[list[Extent]]:
    """Short extents that follow one another in the file, and that datanodes have. All from the end backwards: the
    first run is the one at the end, but for what is deferred, and may be empty."""
    run: list[Extent] = []
    for extent in dropwhile(lambda one: records.used_block(txn, one.block).deferred, reversed(extents)):
        may_move = extent.length < SHORT_EXTENT_BYTES and records.used_block(txn, extent.block).nodes
        if not may_move or (run and extent.end != run[-1].offset) or len(run) == PIECES_MAX + _SKIPPED_MAX:
            yield run
            run = []
        if may_move:
            run.append(extent)
    yield run


def _worth_moving(lengths: Sequence[int], least: int) -> slice:
    """Which of these, `least` of them or more: as many as can be, from as early as can be."""
    for first in range(min(_SKIPPED_MAX, len(lengths))):
        worth = total = longest = 0
        for count, length in enumerate(lengths[first : first + PIECES_MAX], 1):
            total, longest = total + length, max(longest, length)
            if count >= least and longest * _GROWTH <= total <= TAIL_BYTES:
                worth = count
        if worth:
            return slice(first, first + worth)
    return slice(0)
