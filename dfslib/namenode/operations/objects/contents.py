"""The new content of an object or a part, which is always made of blocks that are stored already."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from dfslib.errors import InvalidArgument, SourceChanged
from dfslib.model import BlockRef, Extent, InodeId, User
from dfslib.namenode.operations.objects import multipart
from dfslib.namenode.operations.objects.places import Place
from dfslib.namenode.operations.objects.queries import get_object
from dfslib.tree.content import read_range
from dfslib.tree.operations.contents import Deferred
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.uploads import Upload, get_upload
from dfslib.wire import objects as wire


class Content(NamedTuple):
    """Extents from offset 0 on, and the new blocks that they use. The upload `ends` is dropped after the write."""

    size: int
    pieces: Sequence[Extent]
    blocks: Sequence[BlockRef] = ()
    deferred: Deferred | None = None
    ends: InodeId | None = None
    parts: wire.PartList | None = None


Source = Content | wire.Staged | wire.Copied | wire.Joined
"""New blocks, or a reference to the extents of other files."""


def read_content(txn: ReadTxn, source: Source, place: Place, name: wire.Name, user: User | None) -> Content:
    """Resolve the source of a write to the object `name`. Raises SourceChanged, NoSuchUpload, Stale, NotFound."""
    match source:
        case wire.Staged(staging, size):
            file = get_upload(txn, Upload(staging.ino, staging.nonce))
            if (file.size, file.allocated) != (size, size):
                raise InvalidArgument(f"the upload has {file.allocated} of {size} bytes")
            return Content(size, read_range(txn, file.ino, 0, size), ends=file.ino)
        case wire.Copied(other, ino, version, start, end):
            file = get_object(txn, other, user)
            if (file.ino, file.version) != (ino, version) or not start <= end <= file.size:
                raise SourceChanged("the source of the copy has just been replaced")
            return Content(end - start, _moved(txn, file.ino, start, end, 0) if start < end else [])
        case wire.Joined(upload, parts):
            return _join(txn, multipart.get_multipart(txn, place, name, upload).ino, parts)
    return source


def _join(txn: ReadTxn, upload: InodeId, parts: Sequence[wire.Part]) -> Content:
    pieces: list[Extent] = []
    size = 0
    for part in parts:
        if multipart.find_part(txn, upload, part.number) != part:
            raise SourceChanged(f"part {part.number} has just been replaced")
        slot = multipart.slot_of(part.number)
        pieces += _moved(txn, upload, slot, slot + part.size, size)
        size += part.size
    checksums = [part.checksum for part in parts] if all(part.checksum for part in parts) else []
    return Content(size, pieces, ends=upload, parts=wire.PartList([part.size for part in parts], checksums))


def _moved(txn: ReadTxn, ino: InodeId, start: int, end: int, to: int) -> list[Extent]:
    return [
        Extent(piece.offset - start + to, piece.length, piece.block, piece.block_offset)
        for piece in read_range(txn, ino, start, end)
    ]
