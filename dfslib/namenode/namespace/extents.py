"""Extents, which map ranges of a file to ranges of blocks.

Pure functions edit the sorted extent list of one chunk. `store_chunk` and `store_moved` write such a list and update
the blocks' records.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, count, pairwise
from operator import attrgetter, is_not
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.model import BLOCK_SIZE, BlockId, BlockRef, Extent, InodeId
from dfslib.namenode.metadata.engine import DamagedMetadata, Txn
from dfslib.namenode.namespace import holders, keys, records
from dfslib.namenode.namespace.records import BlockRecord

_offset = attrgetter("offset")
_end = attrgetter("end")
_block = attrgetter("block")


class ChunkChange(NamedTuple):
    """The extents of one chunk of a file before and after a change."""

    ino: InodeId
    chunk: int
    old: list[Extent]
    new: list[Extent]


class _Use(msgspec.Struct):
    """The change in a block's use: the live bytes added, and whether the set of chunks that use it changed."""

    grown: int = 0
    files_differ: bool = False


def cut(extents: list[Extent], start: int, end: int) -> list[Extent]:
    """Return the extents with bytes [start, end) removed."""
    result = list(extents)
    _splice(result, start, end, [])
    return result


def first_from(extents: list[Extent], start: int, most: int) -> list[Extent]:
    """Return the first `most` extents from offset `start` on, trimmed to begin there."""
    first = bisect_right(extents, start, key=_end)
    return cut(extents[first : first + most], 0, start)


def lay_all(extents: list[Extent], new: Sequence[Extent]) -> list[Extent]:
    """Return `extents` overwritten with `new`. If extents in `new` overlap, the later one wins.

    This takes one pass over both lists if `new` is sorted.
    """
    if any(one.end > other.offset for one, other in pairwise(new)):
        laid: list[Extent] = []
        for one in new:
            _splice(laid, one.offset, one.end, [one])
        new = laid
    result: list[Extent] = []
    rest: Extent | None = None  # the tail of an extent that the previous write split
    at = 0
    for one in new:
        if rest is not None and rest.end <= one.offset:
            result.append(rest)
            rest = None
        if rest is None:
            first = bisect_right(extents, one.offset, lo=at, key=_end)
            result += extents[at:first]
            last = bisect_left(extents, one.end, lo=first, key=_offset)
            cut_up = extents[first:last]
            at = last
        else:
            last = bisect_left(extents, one.end, lo=at, key=_offset)
            cut_up = [rest, *extents[at:last]]
            at = last
        rest = None
        if cut_up and (head := cut_up[0]).offset < one.offset:
            result.append(Extent(head.offset, one.offset - head.offset, head.block, head.block_offset))
        result.append(one)
        if cut_up and (tail := cut_up[-1]).end > one.end:
            rest = Extent(one.end, tail.end - one.end, tail.block, tail.block_offset + one.end - tail.offset)
    if rest is not None:
        result.append(rest)
    return result + extents[at:]


def join(extents: Sequence[Extent]) -> list[Extent]:
    """Merge extents that are adjacent both in the file and in their block."""
    joined: list[Extent] = []
    for extent in extents:
        last = joined[-1] if joined else None
        if (
            last is not None
            and last.block == extent.block
            and last.end == extent.offset
            and last.block_offset + last.length == extent.block_offset
        ):
            joined[-1] = Extent(last.offset, last.length + extent.length, last.block, last.block_offset)
        else:
            joined.append(extent)
    return joined


def by_chunk(extent: Extent) -> Iterator[tuple[int, Extent]]:
    """Split an extent at chunk boundaries, and yield each piece with its chunk index."""
    offset = extent.offset
    while offset < extent.end:
        index = keys.chunk_of(offset)
        end = min(extent.end, (index + 1) * BLOCK_SIZE)
        yield index, Extent(offset, end - offset, extent.block, extent.block_offset + offset - extent.offset)
        offset = end


def allocated(extents: list[Extent]) -> int:
    return sum(extent.length for extent in extents)


def add_block(txn: Txn, ref: BlockRef) -> None:
    """Record a newly written block, unless it is already known. It counts as garbage until an extent refers to it."""
    if records.find_block(txn, ref.block) is None:
        holders.change_block(txn, ref.block, None, BlockRecord(ref.size, ref.crc32c, 0, ref.nodes))
        records.put_state(txn, keys.garbage(ref.block))


def store_chunk(txn: Txn, ino: InodeId, index: int, old: list[Extent], new: list[Extent]) -> int:
    """Replace a chunk's extents, and return the change in the file's allocated bytes.

    Also update the live bytes, references, and garbage and sparse keys of the affected blocks.
    """
    uses: dict[BlockId, _Use] = {}
    _replace_extents(txn, ChunkChange(ino, index, old, new), uses)
    grown = 0
    for block, use in uses.items():
        _account(txn, block, records.used_block(txn, block), use)
        grown += use.grown
    return grown


def store_moved(txn: Txn, changes: Iterable[ChunkChange]) -> None:
    """Store several chunks whose data moved to another block, writing each block's record only once.

    A deferred block that is left unused is deleted, as by `deferred.drop_unused`.
    """
    uses: dict[BlockId, _Use] = {}
    for change in changes:
        _replace_extents(txn, change, uses)
    for block, use in uses.items():
        record = records.used_block(txn, block)
        if record.deferred and record.live + use.grown == 0:
            holders.delete_block(txn, block, record)
        else:
            _account(txn, block, record, use)


def bytes_by_block(extents: Sequence[Extent]) -> dict[BlockId, int]:
    """Return how many bytes of each block these extents use."""
    total: dict[BlockId, int] = {}
    for extent in extents:
        total[extent.block] = total.get(extent.block, 0) + extent.length
    return total


def is_sparse(record: BlockRecord) -> bool:
    """Return whether a block is in use but less than half live, and so worth compacting.

    A deferred block never counts, because it will be rewritten anyway.
    """
    return not record.deferred and 0 < record.live * 2 < record.size


def _splice(extents: list[Extent], start: int, end: int, new: list[Extent]) -> None:
    """Replace bytes [start, end) of a sorted extent list with `new`, in place."""
    if start >= end:
        return
    first = bisect_right(extents, start, key=_end)
    last = bisect_left(extents, end, lo=first, key=_offset)
    before: list[Extent] = []
    after: list[Extent] = []
    if first < last and (head := extents[first]).offset < start:
        before = [Extent(head.offset, start - head.offset, head.block, head.block_offset)]
    if first < last and (tail := extents[last - 1]).end > end:
        after = [Extent(end, tail.end - end, tail.block, tail.block_offset + end - tail.offset)]
    extents[first:last] = [*before, *new, *after]


def _differences(old: list[Extent], new: list[Extent]) -> tuple[list[Extent], list[Extent]]:
    """Strip the identical extents at the start and end of both lists. A write changes only a few of thousands."""
    shorter = min(len(old), len(new))
    first = next(compress(count(), map(is_not, old, new)), shorter)
    last = 0
    while last < shorter - first and old[-1 - last] is new[-1 - last]:
        last += 1
    return old[first : len(old) - last], new[first : len(new) - last]


def _replace_extents(txn: Txn, change: ChunkChange, uses: dict[BlockId, _Use]) -> None:
    """Write a chunk and its references, and add the pending changes of block records to `uses`."""
    ino, index, old, new = change
    gone, come = _differences(old, new)
    before, after = bytes_by_block(gone), bytes_by_block(come)
    stay = before.keys() & map(_block, new) if before else ()
    were = after.keys() & map(_block, old)
    for block in before.keys() | after.keys():
        is_new = block in after and block not in were
        is_gone = block in before and block not in stay
        if is_new:
            txn.put(keys.reference(block, ino, index), b"")
        elif is_gone:
            txn.delete(keys.reference(block, ino, index))
        if grown := after.get(block, 0) - before.get(block, 0):
            use = uses.setdefault(block, _Use())
            use.grown += grown
            use.files_differ |= is_new or is_gone
    records.put_chunk(txn, ino, index, new)


def _account(txn: Txn, block: BlockId, record: BlockRecord, use: _Use) -> None:
    record = _add_live(txn, block, record, use.grown)
    if use.files_differ:  # the replica target may have changed
        holders.queue_for_repair(txn, block, record)


def _add_live(txn: Txn, block: BlockId, record: BlockRecord, change: int) -> BlockRecord:
    changed = replace(record, live=record.live + change)
    if changed.live < 0:
        raise DamagedMetadata(f"the count of used bytes in block {block:016x} would become negative: {changed.live}")
    holders.change_block(txn, block, record, changed)
    if changed.live == 0:
        records.put_state(txn, keys.garbage(block))
    elif record.live == 0:
        txn.delete(keys.garbage(block))
    if is_sparse(changed) != is_sparse(record):
        if is_sparse(changed):
            records.put_state(txn, keys.sparse(block))
        else:
            txn.delete(keys.sparse(block))
    return changed
