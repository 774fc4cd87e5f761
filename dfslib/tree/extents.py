"""Extents, which map ranges of a file to ranges of blocks.

Pure functions edit sorted extent lists. A change reads the pages that it touches with `page_runs`, and writes them with
`store` or `store_moved`, which split and merge pages and update the blocks' records. So its cost does not depend on the
number of extents in the rest of the file.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, compress, count, pairwise
from operator import attrgetter, is_not
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, BlockId, BlockRef, Extent, InodeId
from dfslib.tree import holders, keys, records
from dfslib.tree.deferred import add_deferred
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn, Txn

_offset = attrgetter("offset")
_block = attrgetter("block")
_grown = attrgetter("grown")

_PAGE_EXTENTS: Final = 64
"""A page with more extents is split. A full page has about 1.5 KB, which every write to it adds to the metadata log."""
_LARGE_BLOCK_BYTES: Final = 256 << 10
"""The unused bytes of a smaller block are not worth defragmenting a file for."""

Pages = dict[int, list[Extent]]
"""The extents of consecutive pages of one chunk, by the pages' starts and in order."""
NewData = Mapping[BlockId, bytes]
"""The data of the new deferred blocks that a change uses."""


class Edit(msgspec.Struct, frozen=True):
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


def end_of(extents: Iterable[Extent]) -> int:
    """Return the highest end of any of the extents, or 0."""
    return max([extent.offset + extent.length for extent in extents], default=0)


def first_from(extents: list[Extent], start: int, most: int) -> list[Extent]:
    """Return the first `most` extents from offset `start` on, trimmed to begin there."""
    first = _first_ending_after(extents, start)
    return cut(extents[first : first + most], 0, start)


def lay_all(extents: list[Extent], new: Sequence[Extent]) -> list[Extent]:
    """Return `extents` overwritten with `new`. If extents in `new` overlap, the later one wins.

    This takes one pass over both lists if `new` is sorted.
    """
    if len(new) > 1 and any(one.end > other.offset for one, other in pairwise(new)):
        laid: list[Extent] = []
        for one in new:
            _splice(laid, one.offset, one.end, [one])
        new = laid
    result: list[Extent] = []
    rest: Extent | None = None  # the tail of an extent that the previous write split
    at = 0
    for one in new:
        end = one.offset + one.length
        if rest is not None and rest.end <= one.offset:
            result.append(rest)
            rest = None
        first = at if rest is not None else _first_ending_after(extents, one.offset, at)
        result += extents[at:first]
        at = bisect_left(extents, end, lo=first, key=_offset)
        cut_up = extents[first:at] if rest is None else [rest, *extents[first:at]]
        rest = None
        if cut_up and (head := cut_up[0]).offset < one.offset:
            result.append(Extent(head.offset, one.offset - head.offset, head.block, head.block_offset))
        result.append(one)
        if cut_up and (tail := cut_up[-1]).end > end:
            rest = Extent(end, tail.end - end, tail.block, tail.block_offset + end - tail.offset)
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
            and last.offset + last.length == extent.offset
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


def by_chunk(extents: Iterable[Extent]) -> list[Extent]:
    """Return the extents split at chunk boundaries, without empty ones."""
    parts: list[Extent] = []
    for extent in extents:
        done = 0
        while done < extent.length:
            offset = extent.offset + done
            length = min(extent.length - done, BLOCK_SIZE - offset % BLOCK_SIZE)
            parts.append(Extent(offset, length, extent.block, extent.block_offset + done))
            done += length
    return parts


def allocated(extents: Iterable[Extent]) -> int:
    return sum(extent.length for extent in extents)


def add_block(txn: Txn, ref: BlockRef) -> None:
    """Record a newly written block, unless it is already known. It counts as garbage until an extent refers to it."""
    if records.find_block(txn, ref.block) is None:
        holders.change_block(txn, ref.block, None, BlockRecord(ref.size, ref.crc32c, 0, ref.nodes))
        records.put_state(txn, keys.garbage(ref.block))


def page_runs(txn: ReadTxn, ino: InodeId, spans: Iterable[tuple[int, int]]) -> Iterator[Pages]:
    """Yield the pages that overlap the sorted (start, end) ranges, each of which lies within one chunk."""
    run: Pages = {}
    base = reached = -1
    for start, end in spans:
        if start - start % BLOCK_SIZE != base:
            base, reached = start - start % BLOCK_SIZE, -1
            offsets = records.get_page_offsets(txn, ino, base // BLOCK_SIZE)
        first, stop = bisect_right(offsets, start - base) - 1, bisect_left(offsets, end - base)
        if run and first > reached:
            yield run
            run = {}
        for offset in offsets[max(first, reached) : stop]:
            run[base + offset] = records.get_page(txn, ino, base + offset)
        reached = max(reached, stop)
    if run:
        yield run


def in_pages(pages: Pages) -> list[Extent]:
    return list(chain.from_iterable(pages.values()))


def store(txn: Txn, edits: Iterable[Edit], deferred: NewData | None = None) -> int:
    """Apply edits, add the new `deferred` blocks, and return the change in allocated bytes.

    Also update the live bytes, references, and garbage and sparse keys of the affected blocks.
    """
    uses = _apply(txn, edits)
    grown: int = sum(map(_grown, uses.values()))
    for block, data in deferred.items() if deferred else ():
        add_deferred(txn, block, data, uses.pop(block, _Use()).grown)
    for block, use in uses.items():
        _account(txn, block, records.used_block(txn, block), use)
    return grown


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


def _first_ending_after(extents: list[Extent], offset: int, lo: int = 0) -> int:
    """Return the index of the first of the sorted extents, from `lo` on, that ends after `offset`."""
    at = bisect_right(extents, offset, lo=lo, key=_offset)
    return at - 1 if at > lo and extents[at - 1].offset + extents[at - 1].length > offset else at


def _splice(extents: list[Extent], start: int, end: int, new: list[Extent]) -> None:
    """Replace bytes [start, end) of a sorted extent list with `new`, in place."""
    if start >= end:
        return
    first = _first_ending_after(extents, start)
    last = bisect_left(extents, end, lo=first, key=_offset)
    before: list[Extent] = []
    after: list[Extent] = []
    if first < last and (head := extents[first]).offset < start:
        before = [Extent(head.offset, start - head.offset, head.block, head.block_offset)]
    if first < last and (tail := extents[last - 1]).end > end:
        after = [Extent(end, tail.end - end, tail.block, tail.block_offset + end - tail.offset)]
    extents[first:last] = [*before, *new, *after]


def _growth(old: list[Extent], new: list[Extent]) -> dict[BlockId, int]:
    """Return how many more bytes of each block `new` uses. Identical extents at both ends of the lists are skipped."""
    shorter = min(len(old), len(new))
    first = next(compress(count(), map(is_not, old, new)), shorter)
    last = 0
    while last < shorter - first and old[-1 - last] is new[-1 - last]:
        last += 1
    grown = bytes_by_block(new[first : len(new) - last])
    for extent in old[first : len(old) - last]:
        grown[extent.block] = grown.get(extent.block, 0) - extent.length
    return grown


def _apply(txn: Txn, edits: Iterable[Edit]) -> dict[BlockId, _Use]:
    """Write the edited pages and their references, and return the pending changes of block records."""
    uses: dict[BlockId, _Use] = {}
    for edit in edits:
        ino, old, new = edit.ino, edit.old, edit.new
        pages = _paginate(list(old), new)
        for start in sorted(old.keys() | pages.keys()):
            _replace_page(txn, ino, start, old.get(start, []), pages.get(start, []))
        if pages.keys() != old.keys():
            _list_pages(txn, ino, old, pages)
        was = in_pages(old)
        come_or_gone = set(map(_block, was)) ^ set(map(_block, new))
        for block, grown in _growth(was, new).items():
            if grown:
                use = uses.setdefault(block, _Use())
                use.grown += grown
                use.files_differ |= block in come_or_gone
                if grown < 0:
                    use.shrunk_in.add(ino)
    return uses


def _paginate(starts: list[int], extents: list[Extent]) -> Pages:
    """Distribute extents over the pages at `starts`. Long pages are split, short ones merged and empty ones dropped."""
    if len(starts) == 1 and len(extents) <= _PAGE_EXTENTS:
        return {starts[0]: extents} if extents else {}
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
    offsets = [*before[:at], *[start - base for start in new], *before[at + len(old) :]]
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
    changed = replace(record, live=record.live + use.grown)
    if changed.live < 0:
        raise DamagedMetadata(f"the count of used bytes in block {block:016x} would become negative: {changed.live}")
    holders.change_block(txn, block, record, changed)
    if changed.live == 0:
        records.put_state(txn, keys.garbage(block))
    elif record.live == 0:
        txn.delete(keys.garbage(block))
    if record.deferred:  # it has no replicas to repair or compact
        return
    if (is_sparse := changed.is_sparse) != record.is_sparse:
        if is_sparse:
            records.put_state(txn, keys.sparse(block))
        else:
            txn.delete(keys.sparse(block))
    if use.files_differ:  # the replica target may have changed
        holders.queue_for_repair(txn, block, changed)
    if use.shrunk_in and record.size >= _LARGE_BLOCK_BYTES and is_wasteful(changed) and not is_wasteful(record):
        only = min(use.shrunk_in) if len(use.shrunk_in) == 1 else None
        pages = [page for page in records.scan_references(txn, block, only) if page[0] in use.shrunk_in]
        for ino, index in sorted({(ino, keys.chunk_of(start)) for ino, start in pages}):
            records.put_state(txn, keys.fragmented(ino, index), txn.number)
