"""Shadow files, which hold the bytes that a file has lost since a snapshot.

A shadow belongs to one row of the file's inode. It has the old extents, at their offsets, of every range that was first
changed while that row was the newest, and it lists the changed ranges that were holes. A snapshot reads a file by
laying the shadows of its row and of all later rows over the live extents, the oldest on top.

To the block layer a shadow is an ordinary file without a name, whose `parent` is the file. So its blocks are
counted, repaired, compacted and collected like all others, and moving bytes never touches a row.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from operator import attrgetter, itemgetter
from typing import Final

from msgspec.structs import replace

from dfslib.model import FILE_SIZE_MAX, FIRST_SNAPSHOT_INODE, Attr, BlockId, Extent, FileType, InodeId
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.rows import Row
from dfslib.tree import content, extents, keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_HOLE: Final = BlockId(-1)
"""In this module, an extent with this block stands for a hole."""
_offset: Final = attrgetter("offset")

_Span = tuple[int, int]


def lost_ranges(old: Sequence[Extent], new: Sequence[Extent]) -> list[Extent]:
    """Return what `old` has, extents or holes, wherever `new` differs from it. Both must be sorted."""
    common = set(old).intersection(new)
    gone, came = [one for one in old if one not in common], [one for one in new if one not in common]
    unchanged: list[_Span] = []
    at = 0
    for one in came:
        while at < len(gone) and gone[at].end <= one.offset:
            at += 1
        for index in range(at, len(gone)):
            if (other := gone[index]).offset >= one.end:
                break
            if other.block == one.block and other.offset - other.block_offset == one.offset - one.block_offset:
                unchanged.append((max(one.offset, other.offset), min(one.end, other.end)))
    return _without(extents.lay_all([Extent(one.offset, one.length, _HOLE) for one in came], gone), unchanged)


def save(txn: Txn, key: bytes, row: Row, lost: Sequence[Extent], file: Attr) -> Row:
    """Add the sorted ranges `lost` to the shadow of the row of the inode key `key`, unless it already has them.

    `file` gives the replication and the time of the change. Return the row, which may have gained its shadow.
    """
    pieces = _without(lost, [(row.reach, FILE_SIZE_MAX)])
    if row.shadow:
        pieces = [piece for run in extents.runs(pieces) for piece in _not_in(txn, row.shadow, run)]
    if not pieces:
        return row
    head = table.get_head(txn)
    if row.shadow:
        shadow = replace(records.named_attr(txn, row.shadow), version=file.version)
    else:
        row, head = (
            replace(row, shadow=InodeId(FIRST_SNAPSHOT_INODE + head.shadows)),
            replace(head, shadows=head.shadows + 1),
        )
        rows.update(txn, key, row)
        shadow = Attr(
            row.shadow, FileType.FILE, 0, nlink=0, size=row.reach, version=file.version,
            parent=InodeId(keys.owner(key)), replication=file.replication,
        )  # fmt: skip
    for piece in pieces:
        if piece.block == _HOLE:
            _add_hole(txn, row.shadow, piece.offset, piece.end)
    grown = content.write_extents(txn, row.shadow, [piece for piece in pieces if piece.block != _HOLE])
    records.put_attr(txn, replace(shadow, allocated=shadow.allocated + grown))
    table.put_head(txn, replace(head, held_bytes=head.held_bytes + grown))
    return row


def dissolve(txn: Txn, ino: InodeId, limit: int, key: bytes = b"", heir: Row | None = None) -> int | None:
    """Remove about `limit` extents and holes from a shadow, and delete it once it is empty.

    `heir` is the previous row of the inode key `key`. Its shadow takes over the ranges that it lacks. Return the number
    removed, or None if some are left.
    """
    shadow = records.named_attr(txn, ino)
    pages: list[extents.Edit] = []
    taken: list[Extent] = []
    for start, page in records.scan_pages(txn, ino):
        count = limit - len(taken)
        pages.append(extents.Edit(ino, {start: page}, page[count:]))
        taken += page[:count]
        if len(taken) == limit:
            break
    holes = list(islice(_scan_holes(txn, ino, 0, FILE_SIZE_MAX), limit - len(taken)))
    if heir is not None:
        save(txn, key, heir, sorted([*taken, *holes], key=_offset), shadow)
    for hole in holes:
        txn.delete(keys.hole(ino, hole.end))
    freed = -sum(extents.store(txn, [edit]) for edit in pages)
    head = table.get_head(txn)
    table.put_head(txn, replace(head, held_bytes=head.held_bytes - freed))
    if len(taken) + len(holes) == limit:
        records.put_attr(txn, replace(shadow, allocated=shadow.allocated - freed))
        return None
    records.delete_attr(txn, ino)
    return len(taken) + len(holes)


def scan_all(txn: ReadTxn, after: int = FIRST_SNAPSHOT_INODE - 1) -> Iterator[Attr]:
    """Yield the attributes of the shadow files in the order of their numbers."""
    for _, value in txn.scan(keys.inode(InodeId(after + 1)), prefix_end(keys.INODES)):
        yield records.decode_attr(value)


def read_range(txn: ReadTxn, ino: InodeId, shadows: Sequence[InodeId], start: int, end: int) -> list[Extent]:
    """Return the extents of bytes [start, end) of a file as it was. `shadows` come oldest first."""
    found = content.read_range(txn, ino, start, end)
    for shadow in reversed(shadows):
        found = extents.lay_all(found, _saved(txn, shadow, start, end))
    return [extent for extent in found if extent.block != _HOLE]


def inherited(txn: ReadTxn, found: Sequence[Extent], heir: Row) -> list[Extent]:
    """Return the parts of a shadow's sorted extents that `heir` would take over in `dissolve`."""
    needed = _without(found, [(heir.reach, FILE_SIZE_MAX)])
    return (
        [piece for run in extents.runs(needed) for piece in _not_in(txn, heir.shadow, run)] if heir.shadow else needed
    )


def _saved(txn: ReadTxn, shadow: InodeId, start: int, end: int) -> list[Extent]:
    """Return a shadow's extents and holes in bytes [start, end). The holes may reach beyond that range."""
    return sorted([*content.read_range(txn, shadow, start, end), *_scan_holes(txn, shadow, start, end)], key=_offset)


def _not_in(txn: ReadTxn, shadow: InodeId, run: Sequence[Extent]) -> list[Extent]:
    return _without(run, [(one.offset, one.end) for one in _saved(txn, shadow, run[0].offset, run[-1].end)])


def _scan_holes(txn: ReadTxn, shadow: InodeId, start: int, end: int) -> Iterator[Extent]:
    """Yield the holes that overlap bytes [start, end)."""
    for key, value in txn.scan(keys.hole(shadow, start + 1), prefix_end(keys.holes(shadow))):
        if (offset := int.from_bytes(value, "big")) >= end:
            return
        yield Extent(offset, keys.last_number(key) - offset, _HOLE)


def _add_hole(txn: Txn, shadow: InodeId, start: int, end: int) -> None:
    """Record a hole, merged with one that ends where it starts."""
    if (value := txn.get(keys.hole(shadow, start))) is not None:
        txn.delete(keys.hole(shadow, start))
    txn.put(keys.hole(shadow, end), start.to_bytes(8, "big") if value is None else value)


def _without(pieces: Iterable[Extent], spans: Sequence[_Span]) -> list[Extent]:
    """Return the parts of the pieces outside the (start, end) spans, which must be sorted and must not overlap."""
    parts: list[Extent] = []
    for piece in pieces:
        at, shift = piece.offset, piece.block_offset - piece.offset
        for index in range(bisect_right(spans, at, key=itemgetter(1)), len(spans)):
            start, end = spans[index]
            if start >= piece.end:
                break
            if start > at:
                parts.append(Extent(at, start - at, piece.block, at + shift))
            at = end
        if at < piece.end:
            parts.append(Extent(at, piece.end - at, piece.block, at + shift))
    return parts
