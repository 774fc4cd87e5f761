"""Operations on a file's content: read its extents, replace, write, truncate, free, and share with a copy."""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import FileTooLarge, InvalidArgument, IsADirectory, NotFound
from dfslib.model import FILE_SIZE_MAX, Attr, Extent, FileType, InodeId
from dfslib.tree import extents, keys, records
from dfslib.tree.extents import NewData
from dfslib.tree.immutable import require_mutable
from dfslib.tree.transactions.engine import ReadTxn, Txn

FREED_IN_PART: Final = records.encode(1)
"""The value of an orphan's key once its extents are being freed, so that no client may use it."""


class Range(NamedTuple):
    """Bytes [start, end) of a file."""

    ino: InodeId
    start: int
    end: int


def read_extents(txn: ReadTxn, ino: InodeId) -> list[Extent]:
    """Return all extents of a file, sorted by offset."""
    return [extent for _, page in records.scan_pages(txn, ino) for extent in page]


def replace_content(
    txn: Txn, ino: InodeId, size: int, pieces: Sequence[Extent], now_ns: int, deferred: NewData | None = None
) -> Attr:
    """Replace a file's content with `pieces` and set its size. Ranges that no piece covers become holes."""
    old = _regular(txn, ino)
    file = _resized(old, size)
    if extents.end_of(pieces) > size:
        raise InvalidArgument("an extent ends past the given file size")
    freed = _cut_from(txn, ino, 0) if old.size else 0
    return _finish_change(txn, file, -freed, write_extents(txn, ino, pieces, deferred), now_ns)


def adopt_content(txn: Txn, ino: InodeId, size: int, upload: Attr, now_ns: int) -> Attr:
    """Give an empty file the extents of the upload whose inode number it has taken (`uploads.take_upload`)."""
    file = replace(_resized(_regular(txn, ino), size), allocated=upload.allocated)
    if file.allocated and file.replication != upload.replication:
        records.put_state(txn, keys.recopied(ino))
    return _finish_change(txn, file, 0, 0, now_ns)


def write_content(
    txn: Txn, ino: InodeId, offset: int | None, pieces: Sequence[Extent], now_ns: int,
    deferred: NewData | None = None, mtime_ns: int | None = None,
) -> Attr:  # fmt: skip
    """Write `pieces`, whose offsets are relative to `offset`, into a file and extend the file as needed.

    If `offset` is None, they go to the end of the file as this transaction sees it, so concurrent appends never
    overlap. `mtime_ns` is the time of the write by the client's clock.
    """
    file = _regular(txn, ino)
    if offset := file.size if offset is None else offset:
        if offset < 0:
            raise InvalidArgument("the offset must not be negative")
        pieces = [Extent(offset + piece.offset, piece.length, piece.block, piece.block_offset) for piece in pieces]
    file = _resized(file, max(file.size, extents.end_of(pieces)))
    return _finish_change(txn, file, 0, write_extents(txn, ino, pieces, deferred), now_ns, mtime_ns)


def written(file: Attr, pieces: Sequence[tuple[int, int]], now_ns: int) -> Attr | None:
    """Predict a file's attributes after `write_content` of non-overlapping (offset, length) pieces.

    Return None if the result depends on where the file has holes.
    """
    if file.allocated != file.size and any(offset < file.size for offset, _ in pieces):
        return None
    ends = [offset + length for offset, length in pieces]
    grown = sum(end - max(offset, file.size) for (offset, _), end in zip(pieces, ends, strict=True) if end > file.size)
    return _with_new_version(replace(_resized(file, max([file.size, *ends])), allocated=file.allocated + grown), now_ns)


def emptied(file: Attr, now_ns: int) -> Attr:
    """Predict a regular file's attributes after `truncate` to 0 bytes."""
    return _with_new_version(replace(file, size=0, allocated=0), now_ns)


def truncate(txn: Txn, ino: InodeId, size: int, now_ns: int) -> Attr:
    """Shorten the file to `size` bytes, or extend it with a hole (truncate(2))."""
    old = _regular(txn, ino)
    file = _resized(old, size)
    freed = _cut_from(txn, ino, size) if size < old.size else 0
    return _finish_change(txn, file, -freed, 0, now_ns)


def punch(txn: Txn, ino: InodeId, start: int, end: int, now_ns: int) -> Attr:
    """Turn bytes [start, end) into a hole without changing the size (fallocate(2), FALLOC_FL_PUNCH_HOLE)."""
    file = _regular(txn, ino)
    if not 0 <= start <= end:
        raise InvalidArgument("invalid range: the start must be between 0 and the end")
    freed = _cut(txn, ino, start, min(end, file.size))
    return _finish_change(txn, file, -freed, 0, now_ns)


def copy_range(txn: Txn, source: Range, target: InodeId, target_offset: int, now_ns: int) -> Attr:
    """Copy a range of `source`, including its holes, to `target_offset` in `target` (copy_file_range(2)).

    The files then share the blocks. The copy stops at the end of the source. Raises InvalidArgument if the ranges
    overlap.
    """
    origin, file = _regular(txn, source.ino), _regular(txn, target)
    require_whole(txn, origin)
    end = min(source.end, origin.size)
    if min(source.start, target_offset) < 0:
        raise InvalidArgument("the offset must not be negative")
    length, shift = max(0, end - source.start), target_offset - source.start
    if source.ino == target and abs(shift) < length:
        raise InvalidArgument("cannot copy within a file: the source and target ranges overlap")
    if not length:
        return file
    pieces = [
        Extent(piece.offset + shift, piece.length, piece.block, piece.block_offset)
        for piece in read_range(txn, source.ino, source.start, end)
    ]
    file = _resized(file, max(file.size, target_offset + length))
    freed = _cut(txn, target, target_offset, target_offset + length)
    return _finish_change(txn, file, -freed, write_extents(txn, target, pieces), now_ns)


def read_range(txn: ReadTxn, ino: InodeId, start: int, end: int) -> list[Extent]:
    """Return the extents of bytes [start, end) of a file, sorted and trimmed to that range."""
    return read_some(txn, ino, start, end, sys.maxsize)[0]


def read_some(
    txn: ReadTxn, ino: InodeId, start: int, end: int, limit: int, decode: records.DecodePage = records.decode_page
) -> tuple[list[Extent], int | None]:
    """Return the first `limit` extents of bytes [start, end), and the offset of the next one or None."""
    found: list[Extent] = []
    for _, page in records.scan_pages(txn, ino, start, min(end, FILE_SIZE_MAX), decode):
        is_inside = start <= page[0].offset and page[-1].end <= end and len(page) <= limit
        found += page if is_inside else extents.cut(extents.first_from(page, start, limit + 1), end, FILE_SIZE_MAX)
        if len(found) > limit:
            return found[:limit], found[limit].offset
    return found, None


def release_content(txn: Txn, orphans: Sequence[InodeId], limit: int) -> InodeId | None:
    """Free up to `limit` extents of orphans that are being deleted, in inode order. Return the first with some left.

    A partly freed file is still consistent, and `require_whole` hides it from readers.
    """
    edits: list[extents.Edit] = []
    unfinished = None
    for ino, key, value in records.scan_owned(txn, keys.chunks, orphans):
        page = records.decode_page(value)
        edits.append(extents.Edit(ino, {keys.page_start(key): page}, page[limit:]))
        if len(page) > limit:
            unfinished = ino
            break
        limit -= len(page)
    if unfinished is not None:
        own = [edit for edit in edits if edit.ino == unfinished]
        freed = sum(extents.allocated(extents.in_pages(one.old)) - extents.allocated(one.new) for one in own)
        file = records.named_attr(txn, unfinished)
        records.put_attr(txn, replace(file, allocated=file.allocated - freed, version=file.version + 1))
        txn.put(keys.orphan(unfinished), FREED_IN_PART)
    if grown := extents.store(txn, edits):
        records.add_totals(txn, bytes=grown)
    return unfinished


def require_whole(txn: ReadTxn, file: Attr) -> None:
    """Raise NotFound if a file is partly freed. Call this before reading by inode number, which would return zeros."""
    if not file.nlink and txn.get(keys.orphan(file.ino)) == FREED_IN_PART:
        raise NotFound("the file was removed")


def share_content(txn: Txn, source: InodeId, target: InodeId, now_ns: int) -> Attr:
    """Replace the content of `target` with that of `source`. The files then share the blocks."""
    file = _regular(txn, source)
    return replace_content(txn, target, file.size, read_extents(txn, source), now_ns)


def _regular(txn: ReadTxn, ino: InodeId) -> Attr:
    attr = records.get_attr(txn, ino)
    if attr.type is not FileType.FILE:
        raise IsADirectory if attr.is_dir else InvalidArgument("not a regular file")
    return attr


def _resized(file: Attr, size: int) -> Attr:
    """Return the attributes with a new size. Call this before writing extents: offsets past the limit have no key."""
    if size < 0:
        raise InvalidArgument("the size must not be negative")
    if size > FILE_SIZE_MAX:
        raise FileTooLarge
    return replace(file, size=size)


def write_extents(txn: Txn, ino: InodeId, pieces: Sequence[Extent], deferred: NewData | None = None) -> int:
    """Lay extents over a file's pages, and return the growth in allocated bytes. The caller updates the inode."""
    parts = extents.by_chunk(pieces)
    if len(parts) > 1:
        parts = extents.lay_all([], parts)
    edits: list[extents.Edit] = []
    for pages in reversed(list(extents.page_runs(txn, ino, [(one.offset, one.offset + one.length) for one in parts]))):
        first = bisect_left(parts, next(iter(pages)), key=attrgetter("offset"))
        edits.append(extents.Edit(ino, pages, extents.lay_all(extents.in_pages(pages), parts[first:])))
        del parts[first:]
    return extents.store(txn, edits, deferred)


def _cut_from(txn: Txn, ino: InodeId, start: int) -> int:
    """Free everything from offset `start` on, and return the number of bytes freed."""
    return _cut(txn, ino, start, FILE_SIZE_MAX)


def _cut(txn: Txn, ino: InodeId, start: int, end: int) -> int:
    """Free bytes [start, end), and return the number of bytes freed."""
    chunks = groupby(records.scan_pages(txn, ino, start, end), lambda page: keys.chunk_of(page[0]))
    runs = (dict(pages) for _, pages in chunks)
    return -extents.store(txn, (extents.Edit(ino, run, extents.cut(extents.in_pages(run), start, end)) for run in runs))


def _finish_change(txn: Txn, file: Attr, freed: int, grown: int, now_ns: int, mtime_ns: int | None = None) -> Attr:
    """Store a file's attributes and the totals after any content change. Raises NotPermitted if it is immutable."""
    file = _with_new_version(replace(file, allocated=file.allocated + freed + grown), now_ns)
    if mtime_ns is not None:
        file = replace(file, mtime_ns=mtime_ns, ctime_ns=mtime_ns)
    records.put_attr(txn, file)
    if freed + grown:
        records.add_totals(txn, bytes=freed + grown)
    return file


def _with_new_version(file: Attr, now_ns: int) -> Attr:
    """Return the attributes with a new mtime, ctime and version. Raises NotPermitted if the file is immutable.

    Capabilities were granted to the old content, so they are dropped even if root writes, as in Linux.
    """
    require_mutable(file)
    version = max(file.version + 1, now_ns // 1000)
    return replace(file, mtime_ns=now_ns, ctime_ns=now_ns, version=version, capability=b"")
