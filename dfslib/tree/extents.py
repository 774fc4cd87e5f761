"""Extents, which map ranges of a file to ranges of blocks.

Pure functions edit sorted extent lists. A change reads the pages that it touches with `page_runs`, and writes them with
`store` or `store_moved`, which split and merge pages and update the blocks' records. So its cost does not depend on the
number of extents in the rest of the file.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress, count, groupby, pairwise
from operator import attrgetter, is_not
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, BlockId, BlockRef, Extent, InodeId
from dfslib.tree import holders, keys, records
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn, Txn

_offset = attrgetter("offset")
_end = attrgetter("end")
_block = attrgetter("block")

_PAGE_EXTENTS: Final = 64
"""A page with more extents is split. A full page has about 1.5 KB, which every write to it adds to the metadata log."""
_LARGE_BLOCK_BYTES: Final = 256 << 10
"""The unused bytes of a smaller block are not worth defragmenting a file for."""

Pages = dict[int, list[Extent]]
"""The extents of consecutive pages of one chunk, by the pages' starts and in order."""


class Edit(NamedTuple):
    """Replaces the extents in some pages of a file with `new`, which must lie within those pages."""

    ino: InodeId
    old: Pages
    new: list[Extent]


class _Use(msgspec.Struct):
    """The change in a block's use: the live bytes added, whether its set of files may have changed, and the files that
    use less of it than before.
    """

    grown: int = 0
    files_differ: bool = False
    shrunk_in: set[InodeId] = set()


def cut(extents: list[Extent], start: int, end: int) -> list[Extent]:
    """Return the extents with bytes [start, end) removed."""
    result = list(extents)
    _splice(result, start, end, [])
    return result


def split_at(extents: list[Extent], offsets: Iterable[int]) -> list[Extent]:
    """Return the extents, split so that none crosses one of the offsets."""
    for offset in offsets:
        extents = cut(extents, offset, FILE_SIZE_MAX) + cut(extents, 0, offset)
    return extents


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


def runs(found: Sequence[Extent]) -> Iterator[Sequence[Extent]]:
    """Split sorted extents at the gaps between them."""
    first = 0
    for at in range(1, len(found) + 1):
        if at == len(found) or found[at - 1].end != found[at].offset:
            yield found[first:at]
            first = at


def by_chunk(extent: Extent) -> Iterator[tuple[int, Extent]]:
    """Split an extent at chunk boundaries, and yield each piece with its chunk index."""
    offset = extent.offset
    while offset < extent.end:
        index = keys.chunk_of(offset)
        end = min(extent.end, (index + 1) * BLOCK_SIZE)
        yield index, Extent(offset, end - offset, extent.block, extent.block_offset + offset - extent.offset)
        offset = end


def allocated(extents: Iterable[Extent]) -> int:
    return sum(extent.length for extent in extents)


def add_block(txn: Txn, ref: BlockRef) -> None:
    """Record a newly written block, unless it is already known. It counts as garbage until an extent refers to it."""
    if records.find_block(txn, ref.block) is None:
        holders.change_block(txn, ref.block, None, BlockRecord(ref.size, ref.crc32c, 0, ref.nodes))
        records.put_state(txn, keys.garbage(ref.block))


def page_runs(txn: ReadTxn, ino: InodeId, spans: Iterable[tuple[int, int]]) -> Iterator[Pages]:
    """Yield the pages that overlap the sorted (start, end) ranges, each of which lies within one chunk."""
    for index, in_chunk in groupby(spans, lambda span: keys.chunk_of(span[0])):
        base, offsets = index * BLOCK_SIZE, records.get_page_offsets(txn, ino, index)
        run: Pages = {}
        reached = 0
        for start, end in in_chunk:
            first, stop = bisect_right(offsets, start - base) - 1, bisect_left(offsets, end - base)
            if run and first > reached:
                yield run
                run = {}
            for offset in offsets[max(first, reached) : stop]:
                run[base + offset] = records.get_page(txn, ino, base + offset)
            reached = max(reached, stop)
        yield run


def in_pages(pages: Pages) -> list[Extent]:
    return list(chain.from_iterable(pages.values()))


def store(txn: Txn, edits: Iterable[Edit]) -> int:
    """Apply edits, and return the change in allocated bytes.

    Also update the live bytes, references, and garbage and sparse keys of the affected blocks.
    """
    uses = _apply(txn, edits)
    for block, use in uses.items():
        _account(txn, block, records.used_block(txn, block), use)
    return sum(use.grown for use in uses.values())


def store_moved(txn: Txn, edits: Iterable[Edit]) -> None:
    """Like `store`, for data that moved to another block.

    A deferred block that is left unused is deleted, as by `deferred.drop_unused`.
    """
    for block, use in _apply(txn, edits).items():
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


def is_wasteful(record: BlockRecord) -> bool:
    """Return whether more than an eighth of a block that is in use is not live."""
    return not (record.deferred or record.stripe) and 0 < record.live * 8 < record.size * 7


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
    """Strip the identical extents at the start and end of both lists."""
    shorter = min(len(old), len(new))
    first = next(compress(count(), map(is_not, old, new)), shorter)
    last = 0
    while last < shorter - first and old[-1 - last] is new[-1 - last]:
        last += 1
    return old[first : len(old) - last], new[first : len(new) - last]


def _apply(txn: Txn, edits: Iterable[Edit]) -> dict[BlockId, _Use]:
    """Write the edited pages and their references, and return the pending changes of block records."""
    uses: dict[BlockId, _Use] = {}
    for ino, old, new in edits:
        pages = _paginate(list(old), new)
        for start in sorted(old.keys() | pages.keys()):
            _replace_page(txn, ino, start, old.get(start, []), pages.get(start, []))
        if pages.keys() != old.keys():
            _list_pages(txn, ino, old, pages)
        was = in_pages(old)
        before, after = map(bytes_by_block, _differences(was, new))
        come_or_gone = set(map(_block, was)) ^ set(map(_block, new))
        for block in before.keys() | after.keys():
            if grown := after.get(block, 0) - before.get(block, 0):
                use = uses.setdefault(block, _Use())
                use.grown += grown
                use.files_differ |= block in come_or_gone
                if grown < 0:
                    use.shrunk_in.add(ino)
    return uses


def _paginate(starts: list[int], extents: list[Extent]) -> Pages:
    """Distribute extents over the pages at `starts`. Long pages are split, short ones merged and empty ones dropped."""
    pages: Pages = {}
    page: list[Extent] = []
    at = 0
    for start, following in zip(starts, [*starts[1:], None], strict=True):
        stop = len(extents) if following is None else bisect_left(extents, following, lo=at, key=_offset)
        some, at = extents[at:stop], stop
        if page and (page[-1].end > start or len(page) + len(some) <= _PAGE_EXTENTS // 2):
            page += some
        elif some:
            page = pages[start] = some
    split: Pages = {}
    for start, page in pages.items():
        parts = -(-len(page) // _PAGE_EXTENTS)
        for first, stop in pairwise(len(page) * part // parts for part in range(parts + 1)):
            split[page[first].offset if first else start] = page[first:stop]
    return split


def _replace_page(txn: Txn, ino: InodeId, start: int, old: list[Extent], new: list[Extent]) -> None:
    if old == new:
        return
    before, after = set(map(_block, old)), set(map(_block, new))
    for block in after - before:
        txn.put(keys.reference(block, ino, start), b"")
    for block in before - after:
        txn.delete(keys.reference(block, ino, start))
    records.put_page(txn, ino, start, new)


def _list_pages(txn: Txn, ino: InodeId, old: Pages, new: Pages) -> None:
    """Update a chunk's list of pages. A chunk that gains pages is queued for defragmentation."""
    first = next(iter(old))
    index = keys.chunk_of(first)
    base, before = index * BLOCK_SIZE, records.get_page_offsets(txn, ino, index)
    at = bisect_left(before, first - base)
    offsets = [*before[:at], *(start - base for start in new), *before[at + len(old) :]]
    if offsets[:1] != [0]:
        offsets.insert(0, 0)
    if offsets != before:
        records.put_page_offsets(txn, ino, index, offsets)
    queued = keys.fragmented(ino, index)
    if len(offsets) > len(before):
        records.put_state(txn, queued, txn.number)
    elif not new and offsets == [0] and txn.get(queued) is not None and txn.get(keys.chunk(ino, index)) is None:
        txn.delete(queued)


def _account(txn: Txn, block: BlockId, record: BlockRecord, use: _Use) -> None:
    changed = _add_live(txn, block, record, use.grown)
    if use.files_differ:  # the replica target may have changed
        holders.queue_for_repair(txn, block, changed)
    if record.size >= _LARGE_BLOCK_BYTES and is_wasteful(changed) and not is_wasteful(record):
        for ino in sorted(use.shrunk_in):
            for index in sorted({keys.chunk_of(start) for _, start in records.scan_references(txn, block, ino)}):
                records.put_state(txn, keys.fragmented(ino, index), txn.number)


def _add_live(txn: Txn, block: BlockId, record: BlockRecord, change: int) -> BlockRecord:
    changed = replace(record, live=record.live + change)
    if changed.live < 0:
        raise DamagedMetadata(f"the count of used bytes in block {block:016x} would become negative: {changed.live}")
    holders.change_block(txn, block, record, changed)
    if changed.live == 0:
        records.put_state(txn, keys.garbage(block))
    elif record.live == 0:
        txn.delete(keys.garbage(block))
    if changed.is_sparse != record.is_sparse:
        if changed.is_sparse:
            records.put_state(txn, keys.sparse(block))
        else:
            txn.delete(keys.sparse(block))
    return changed
