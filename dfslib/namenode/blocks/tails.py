"""Finds the ends of files that were appended in many small pieces, such as logs, so that compaction can merge them.

Each piece is an extent, and usually a block, so without merging, one line per second would leave 86,400 files on each
datanode in a day. Short extents elsewhere in a file are left to fragments.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import dropwhile, islice
from typing import Final

from dfslib.model import BLOCK_SIZE, SHORT_EXTENT_BYTES, TAIL_BYTES, Extent, InodeId
from dfslib.namenode.blocks.moving import MOVING, PIECES_MAX, UsedPiece, piece_of
from dfslib.tree import content, keys, records
from dfslib.tree.transactions.engine import ReadTxn, Writes

_PIECES_MIN: Final = 16
_SKIPPED_MAX: Final = 32
"""The most merged extents that are skipped to reach a backlog of small ones before them."""
_PAGES_MAX: Final = 8
"""A block in more pages of a file holds scattered writes, not appends. Moving it from here would visit all of them."""
_GROWTH: Final = 4
"""A byte moves only into an extent this many times as long as its current one, so it moves only a few times in all."""
_EXTENT_BYTES: Final = 5
"""The smallest encoded size of an extent in a page."""


class Tails:
    """Collects recently written chunks with many extents. Kept in memory only: the next write finds a file again."""

    def __init__(self) -> None:
        self._written: set[bytes] = set()

    def note(self, transactions: Sequence[tuple[object, Writes]]) -> None:
        """Record the chunks with long pages that were written. The engine calls this `Watch` from any thread."""
        for by, writes in transactions:
            if by is not MOVING:
                for key, value in writes.items():
                    if value and len(value) >= _PIECES_MIN * _EXTENT_BYTES and key.startswith(keys.CHUNKS):
                        self._written.add(key[: keys.CHUNK_END])

    def take(self) -> list[bytes]:
        """Return the sorted keys of the chunks with many extents that were written since the last call."""
        return sorted(self._written.pop() for _ in range(len(self._written)))


def tail_of(txn: ReadTxn, chunk_key: bytes) -> list[UsedPiece]:
    """Return the pieces worth merging in a file's last chunk, in file order. The list is empty for any other chunk."""
    ino, index = InodeId(keys.owner(chunk_key)), keys.chunk_of(keys.page_start(chunk_key))
    attr = records.find_attr(txn, ino)
    if attr is None or not attr.nlink or index != keys.chunk_of(attr.size - 1):
        return []
    run = _last_run(txn, content.read_range(txn, ino, index * BLOCK_SIZE, attr.size))
    chosen = run[_worth_moving([extent.length for extent in run])]
    for block in {extent.block for extent in chosen}:
        if any(islice(records.scan_references(txn, block, ino), _PAGES_MAX, None)):
            return []
    return [piece_of(ino, one) for one in reversed(chosen)]


def _last_run(txn: ReadTxn, extents: Sequence[Extent]) -> list[Extent]:
    """Return the contiguous short extents at the file's end that are stored on datanodes, the last one first.

    Deferred extents at the end are skipped.
    """
    run: list[Extent] = []
    for extent in dropwhile(lambda one: records.used_block(txn, one.block).deferred, reversed(extents)):
        may_move = extent.length < SHORT_EXTENT_BYTES and records.used_block(txn, extent.block).nodes
        if not may_move or (run and extent.end != run[-1].offset) or len(run) == PIECES_MAX + _SKIPPED_MAX:
            break
        run.append(extent)
    return run


def _worth_moving(lengths: Sequence[int]) -> slice:
    """Return the earliest slice of extents that is worth merging, made as long as possible."""
    for first in range(min(_SKIPPED_MAX, len(lengths))):
        worth = total = longest = 0
        for count, length in enumerate(lengths[first : first + PIECES_MAX], 1):
            total, longest = total + length, max(longest, length)
            if count >= _PIECES_MIN and longest * _GROWTH <= total <= TAIL_BYTES:
                worth = count
        if worth:
            return slice(first, first + worth)
    return slice(0)
