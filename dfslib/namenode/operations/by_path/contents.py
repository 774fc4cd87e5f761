"""Where the new content of a file or of a part comes from. It is always made of blocks that are stored already.

No transaction handles more than `EXTENTS_MAX` extents of a whole file, because all other writers wait for it. A longer
source is first assembled in an upload, step by step, and an upload becomes the file without moving an extent.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.errors import InvalidArgument, SourceChanged
from dfslib.model import Attr, BlockRef, Extent, InodeId
from dfslib.namenode.operations.by_path.multipart import SLOT_BYTES, find_upload, slot_of
from dfslib.security.modes import READ, require
from dfslib.tree import content, extents, records, versions
from dfslib.tree.operations.contents import Deferred
from dfslib.tree.operations.operation import Done, Operation, unrestricted, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.uploads import Upload, begin_upload, end_upload, get_upload
from dfslib.wire.objects import PartList

EXTENTS_MAX: Final = 500
"""About 15 ms of the writer's time, if each extent has its own block."""


class Content(msgspec.Struct, frozen=True):
    """Extents from offset 0 on, and the new blocks that they use, or else the `upload` that holds the extents.

    The upload `ends` is dropped after the write.
    """

    size: int
    pieces: Sequence[Extent] = ()
    blocks: Sequence[BlockRef] = ()
    deferred: Deferred | None = None
    upload: Attr | None = None
    ends: InodeId | None = None

    def add_blocks(self, txn: Txn) -> extents.NewData | None:
        """Record the blocks on datanodes, and return the deferred ones, which are added with their extents."""
        for block in self.blocks:
            extents.add_block(txn, block)
        return None if self.deferred is None else self.deferred.blocks

    def discard(self, txn: Txn) -> None:
        """Leave the content to the garbage collector, because it is not needed after all."""
        for block in self.blocks:
            extents.add_block(txn, block)
        if self.upload is not None:
            end_upload(txn, self.upload.ino)
        if self.ends is not None:
            end_upload(txn, self.ends)

    def as_extents(self, txn: ReadTxn) -> Content:
        """Return the same content without `upload`, for a write into an existing file."""
        if self.upload is None:
            return self
        return Content(self.size, content.read_extents(txn, self.upload.ino), ends=self.upload.ino)


class Uploaded(NamedTuple):
    """A finished upload. The client states its `size` and `holes`, so that a missing part is never taken for a hole."""

    upload: Upload
    size: int
    holes: int = 0


class Copied(NamedTuple):
    """A range of the file at `place`, which must still be the given inode and version.

    If it `is_allowed`, the client's right to read it has been checked apart from its rights for the target.
    """

    place: ByPath
    ino: InodeId
    version: int
    span: range
    is_allowed: bool = False


class Joined(NamedTuple):
    """The parts with these numbers of an S3 multipart upload, which must still have the given version."""

    upload: Upload
    version: int
    numbers: Sequence[int]
    parts: PartList


Source = Content | Uploaded | Copied | Joined
EMPTY: Final = Content(0)


class Assembled(NamedTuple):
    """The upload in which the ranges of one version of the file `source` were assembled."""

    upload: Upload
    source: InodeId
    version: int


WHOLE: Final = Assembled(Upload(InodeId(0), b""), InodeId(0), 0)
"""It matches no source, so a file of any length is shared in the one transaction."""


class TooLong(Exception):
    """The operation has changed nothing. Run `Assemble` for these ranges, and then the operation with the result."""

    def __init__(self, source: Attr, spans: Sequence[range]) -> None:
        super().__init__("the source has too many extents for one transaction")
        self.source = source
        self.spans = spans


def read_source(txn: ReadTxn, source: Source, target: ByPath, assembled: Assembled | None = WHOLE) -> Content:
    """Resolve the source of a write to `target`. Raises SourceChanged, TooLong, and the errors of `find_upload`."""
    match source:
        case Content():
            return source
        case Uploaded(upload, size, holes):
            file = find_upload(txn, target, upload)
            if file.size > size or file.allocated != size - holes:
                raise InvalidArgument(
                    f"cannot commit {size} bytes with {holes} in holes: the upload has {file.allocated} bytes "
                    f"and ends at {file.size}; send the missing parts, or start the upload again"
                )
            return Content(size, upload=file)
        case Copied(place, ino, version, span, is_allowed):
            txn = unrestricted(txn) if is_allowed else txn
            file = place.attr(txn)
            require(user_of(txn), file, READ)
            if (file.ino, file.version) != (ino, version) or not span.start <= span.stop <= file.size:
                raise SourceChanged("the source of the copy has just been replaced")
            return share(unrestricted(txn) if file.is_sealed else txn, file, [span], assembled)
    file = find_upload(txn, target, source.upload)
    if file.version != source.version:
        raise SourceChanged("a part has just been replaced")
    if len(source.numbers) != len(source.parts.sizes) or max(source.parts.sizes, default=0) > SLOT_BYTES:
        raise InvalidArgument("the list of parts is malformed")
    starts = map(slot_of, source.numbers)
    spans = [range(start, start + size) for start, size in zip(starts, source.parts.sizes, strict=True)]
    return replace(share(txn, file, spans, assembled), ends=file.ino)


def share(txn: ReadTxn, file: Attr, spans: Sequence[range], assembled: Assembled | None) -> Content:
    """Return the content that is made of these ranges of a file. Raises TooLong only if `assembled` is None.

    If the file has changed since it was assembled, all of it is read now, so that a busy file can be copied too.
    """
    size = sum(map(len, spans))
    if assembled is not None and (assembled.source, assembled.version) == (file.ino, file.version):
        return Content(size, upload=get_upload(txn, assembled.upload))
    pieces, reached = read_spans(txn, file.ino, spans, 0, EXTENTS_MAX if assembled is None else sys.maxsize)
    if reached < size:
        raise TooLong(file, spans)
    return Content(size, pieces)


def read_spans(txn: ReadTxn, ino: InodeId, spans: Sequence[range], at: int, limit: int) -> tuple[list[Extent], int]:
    """Join ranges of a file, and return up to `limit` extents of the result from offset `at` on, and where they end."""
    starts = [0, *accumulate(map(len, spans))]
    pieces: list[Extent] = []
    for index in range(bisect_right(starts, at) - 1, len(spans)):
        span = spans[index]
        shift = starts[index] - span.start
        start = max(span.start, at - shift)
        found, rest = content.read_some(txn, ino, start, span.stop, limit - len(pieces)) if span else ([], None)
        pieces += [Extent(one.offset + shift, one.length, one.block, one.block_offset) for one in found]
        if rest is not None:
            return pieces, rest + shift
    return pieces, starts[-1]


class Assemble(Operation, frozen=True):
    """Begin the upload in which ranges of `source` are joined, if its number is 0, or add the next extents to it.

    It is complete once it has the size of the ranges. It counts towards no quota until it becomes a file.
    """

    upload: Upload
    source: Attr
    spans: Sequence[range]

    def run(self, txn: Txn, now_ns: int) -> Done:
        if not self.upload.ino:
            return Done(begin_upload(txn, self.upload.digest, self.source.replication, now_ns))
        file = get_upload(txn, self.upload)
        source = records.find_attr(txn, self.source.ino)
        if source is None or (source.is_sealed and not versions.is_permanent(txn, source.ino)):
            raise SourceChanged("the source of the copy has just been removed")
        pieces, reached = read_spans(txn, self.source.ino, self.spans, file.size, EXTENTS_MAX)
        content.write_content(txn, file.ino, 0, pieces, now_ns)
        return Done(content.truncate(txn, file.ino, reached, now_ns))
