"""Finds the ends of files that have come in many small pieces, as those of logs do, for compaction to make one of each.

Each piece is an extent, and mostly a block. All extents of a chunk are written anew with each append, so without this a
line a second would cost megabytes of metadata a second after a day.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from dfslib.model import BLOCK_SIZE, Extent, InodeId
from dfslib.namenode.blocks.moving import MOVING, PIECES_MAX, UsedPiece
from dfslib.namenode.metadata.engine import ReadTxn, Writes
from dfslib.namenode.namespace import keys, records

_SMALL_BYTES: Final = 256 << 10
"""A longer extent stays as it is."""
_PIECES_MIN: Final = 16
_GROWTH: Final = 4
"""A byte is moved only into an extent that is so many times as long as its own: a handful of times in all."""
_TAIL_BYTES: Final = BLOCK_SIZE // 8
_EXTENT_BYTES: Final = 5
"""No extent has fewer in a chunk's record."""


class Tails:
    """Keeps nothing durable: a file that is written to again is looked at again."""

    def __init__(self) -> None:
        self._written: set[bytes] = set()

    def note(self, transactions: Sequence[tuple[object, Writes]]) -> None:
        """A `Watch` of the engine, called in its thread."""
        for by, writes in transactions:
            if by is not MOVING:
                for key, value in writes.items():
                    if key.startswith(keys.CHUNKS) and value and len(value) >= _PIECES_MIN * _EXTENT_BYTES:
                        self._written.add(key)

    def take(self) -> list[bytes]:
        """The keys of the chunks with many extents that were written since the last call, in order."""
        return sorted(self._written.pop() for _ in range(len(self._written)))


def tail_of(txn: ReadTxn, chunk_key: bytes) -> list[UsedPiece]:
    """The pieces at the end of a file's last chunk that are worth being made one, in the file's order; or none."""
    ino, index = InodeId(keys.owner(chunk_key)), keys.chunk_index(chunk_key)
    attr = records.find_attr(txn, ino)
    if attr is None or not attr.nlink or index != keys.chunk_of(attr.size - 1):
        return []
    run: list[Extent] = []
    for extent in reversed(records.get_chunk(txn, ino, index)[-PIECES_MAX:]):
        record = records.used_block(txn, extent.block)
        if record.deferred and not run:
            continue
        if not record.nodes or extent.length >= _SMALL_BYTES or (run and extent.end != run[-1].offset):
            break
        run.append(extent)
    return [
        UsedPiece(one.block, one.block_offset, one.block_offset + one.length, ino, one.offset)
        for one in reversed(run[: _worth_moving([extent.length for extent in run])])
    ]


def _worth_moving(lengths: Sequence[int]) -> int:
    """How many of the first of these."""
    worth = total = longest = 0
    for count, length in enumerate(lengths, 1):
        total, longest = total + length, max(longest, length)
        if count >= _PIECES_MIN and longest * _GROWTH <= total <= _TAIL_BYTES:
            worth = count
    return worth
