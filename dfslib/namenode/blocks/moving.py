"""Moves live bytes into a new block, and points their files at it.

Readers notice nothing: the bytes are the same, and one transaction switches the extents and releases the old blocks.
Ranges overwritten during the copy are left alone. So is a file that wants more replicas than the new block has, because
it shares bytes with another file or its replication has just changed. It is moved next time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import accumulate, groupby
from operator import attrgetter, itemgetter
from types import MappingProxyType
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from dfslib.model import REPLICATION_ALL, BlockId, BlockRef, Extent, InodeId, NodeId, Origin
from dfslib.tree import extents, records
from dfslib.tree.content import Range
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.wire.moves import Move, disjoint, inherited, with_moves
from dfslib.wire.stripes import Stripe

MOVING: Final = object()
"""Marks a move's transaction for watchers of the engine: it changes no file's content."""
PIECES_MAX: Final = 1000
"""The most separate file ranges in a new block, limited by the size of the header that lists its origins."""


class UsedPiece(msgspec.Struct, frozen=True):
    """A live byte range of an old block, and the file and offset that use it."""

    block: BlockId
    start: int
    end: int
    ino: InodeId
    offset: int

    @property
    def size(self) -> int:
        return self.end - self.start


class _Moved(msgspec.Struct, frozen=True, order=True):
    """The offset `to` in the new block of bytes [start, end) of an old block."""

    start: int
    end: int
    to: int


_start = attrgetter("start")
_Source = tuple[BlockId, int]
"""An old block, and how far its bytes are shifted in the files. The shift is 0 if it does not matter."""


class Writer(Protocol):
    """The interface for writing a block from memory to datanodes. BlockWriter implements it."""

    @property
    def has_datanodes(self) -> bool: ...

    def copies(self, replication: int) -> int: ...

    def check_space(self, copies: int, size: int = 0) -> None: ...

    async def wait_for_datanodes(self, copies: int, size: int = 0) -> None: ...

    async def write(self, data: bytes, origins: Sequence[Origin], copies: int) -> BlockRef: ...

    def release(self, block: BlockId, nodes: Sequence[NodeId], *, used: bool) -> None: ...


Confirm = Callable[[BlockRef, bytes, int], Awaitable[BlockRef]]
"""Returns the block with only the datanodes that proved they hold its bytes. Raises NotEnoughDatanodes."""


async def _as_written(ref: BlockRef, data: bytes, copies: int) -> BlockRef:
    return ref


class Mover:
    def __init__(self, engine: MetadataEngine, writer: Writer, confirm: Confirm = _as_written) -> None:
        self._engine = engine
        self._writer = writer
        self._confirm = confirm

    async def move(
        self,
        pieces: Sequence[UsedPiece],
        data: bytes,
        copies: int,
        paths: Mapping[InodeId, bytes] = MappingProxyType({}),
        within: Sequence[Range] = (),
        earlier: Mapping[BlockId, Sequence[Move]] | None = None,
    ) -> BlockRef:
        """Write `data`, the concatenated pieces, as a new block with `copies` replicas, and point the files at it.

        `paths` has the files' paths, if they are known. If `within` is given, only the pages in those ranges are
        changed, and only where they use a piece at its own offset. Each range must lie in one chunk. With
        `earlier`, the moves into the old blocks, the new one records where its bytes were. Raises NotEnoughDatanodes or
        NoSpace without changing anything.
        """
        origins = _origins(pieces, paths)
        if earlier is not None:
            origins = with_moves(origins, _moves(pieces, earlier))
        ref = await self._writer.write(data, origins, copies)
        used = False
        try:
            confirmed, ranges = await self._confirm(ref, data, copies), _ranges(pieces, by_offset=bool(within))
            suffices = cache(partial(self._suffices, copies))
            await self._engine.transact(lambda txn: _repoint(txn, confirmed, ranges, within, suffices), MOVING)
            used = True
        finally:
            self._writer.release(ref.block, ref.nodes, used=used)
        return confirmed

    def _suffices(self, copies: int, replication: int) -> bool:
        wanted = self._writer.copies(replication)
        return copies == REPLICATION_ALL or (wanted != REPLICATION_ALL and wanted <= copies)


def piece_of(ino: InodeId, extent: Extent) -> UsedPiece:
    return UsedPiece(extent.block, extent.block_offset, extent.block_offset + extent.length, ino, extent.offset)


def pieces_of(txn: ReadTxn, blocks: Iterable[BlockId]) -> dict[BlockId, list[UsedPiece]]:
    """Return the live ranges of each block in order. Ranges that files share are merged, so each byte occurs once."""
    wanted: dict[BlockId, list[UsedPiece]] = {block: [] for block in blocks}
    for ino, page in sorted(records.find_references(txn, wanted)):
        for extent in records.get_page(txn, ino, page):
            if (used := wanted.get(extent.block)) is not None:
                used.append(piece_of(ino, extent))
    return {block: _merged(used) if len(used) > 1 else used for block, used in wanted.items()}


def _merged(pieces: list[UsedPiece]) -> list[UsedPiece]:
    merged: list[UsedPiece] = []
    for piece in sorted(pieces, key=_start):
        if merged and piece.start <= merged[-1].end:
            merged[-1] = replace(merged[-1], end=max(merged[-1].end, piece.end))
        else:
            merged.append(piece)
    return merged


def _origins(pieces: Sequence[UsedPiece], paths: Mapping[InodeId, bytes]) -> list[Origin]:
    """Return the origins of a new block that consists of the concatenated pieces, one for each range of a file."""
    origins: list[Origin] = []
    for piece, at in _with_offsets(pieces):
        if origins and (last := origins[-1]).ino == piece.ino and last.offset + last.length == piece.offset:
            origins[-1] = Origin(last.path, last.ino, last.offset, last.length + piece.size, last.block_offset)
        else:
            origins.append(Origin(paths.get(piece.ino, b""), piece.ino, piece.offset, piece.size, at))
    return origins


def _moves(pieces: Sequence[UsedPiece], earlier: Mapping[BlockId, Sequence[Move]]) -> Iterator[Move]:
    """Yield the moves into a block of the concatenated pieces: first the direct ones, then those that it inherits."""
    direct = disjoint(Move(piece.block, piece.start, piece.end, at) for piece, at in _with_offsets(pieces))
    for moves in direct.values():
        yield from moves
    for block, older in earlier.items():
        yield from inherited(direct[block], older)


def _ranges(pieces: Sequence[UsedPiece], *, by_offset: bool) -> dict[_Source, list[_Moved]]:
    ranges: dict[_Source, list[_Moved]] = {}
    for piece, at in _with_offsets(pieces):
        source = piece.block, piece.offset - piece.start if by_offset else 0
        ranges.setdefault(source, []).append(_Moved(piece.start, piece.end, at))
    return {source: sorted(moved) for source, moved in ranges.items()}


def _with_offsets(pieces: Sequence[UsedPiece]) -> Iterator[tuple[UsedPiece, int]]:
    """Pair each piece with its offset in the concatenation of all pieces."""
    return zip(pieces, accumulate([piece.end - piece.start for piece in pieces], initial=0), strict=False)


def _repoint(
    txn: Txn, ref: BlockRef, ranges: Mapping[_Source, Sequence[_Moved]], within: Sequence[Range],
    suffices: Callable[[int], bool],
) -> None:  # fmt: skip
    """Add the new block, and point the extents that are still within `ranges` at it.

    `suffices` returns whether the block has enough replicas for a file's replication. If all ranges were overwritten
    meanwhile, the new block is garbage from the start and is collected. A deferred block that was overwritten meanwhile
    is left to the next round of deferral.py.
    """
    extents.add_block(txn, ref)
    if within:
        places = [(span.ino, span.start, span.end) for span in within]
    else:
        places = [(ino, page, page + 1) for ino, page in records.find_references(txn, [block for block, _ in ranges])]

    def moved(extent: Extent) -> Extent:
        """Return the extent pointed at the new block if one of the copied ranges contains it, or else unchanged."""
        start = extent.block_offset
        found = ranges.get((extent.block, extent.offset - start if within else 0), ())
        index = bisect_right(found, start, key=_start) - 1
        if index >= 0 and start + extent.length <= (copied := found[index]).end:
            return Extent(extent.offset, extent.length, ref.block, copied.to + start - copied.start)
        return extent

    edges = {edge for span in within for edge in (span.start, span.end)}

    def edits() -> Iterator[extents.Edit]:
        """Yield the edits lazily, because there may be thousands of pages."""
        for ino, spans in groupby(sorted(places), itemgetter(0)):
            if (attr := records.find_attr(txn, ino)) is not None and suffices(attr.replication):
                for pages in extents.page_runs(txn, ino, [span[1:] for span in spans]):
                    old = extents.in_pages(pages)
                    if (new := extents.join(list(map(moved, extents.split_at(old, edges))))) != old:
                        yield extents.Edit(ino, pages, new)

    extents.store_moved(txn, edits())


def move_to_shards(txn: Txn, stripe: Stripe, indexes: Iterable[int]) -> None:
    """Point every extent of a stripe's source at the data shards with these indexes, which must have records."""
    shards, step = {index: stripe.shards[index] for index in indexes}, stripe.shard_bytes

    def moved(extent: Extent) -> Iterator[Extent]:
        if extent.block != stripe.source:
            yield extent
            return
        at, end = extent.block_offset, extent.block_offset + extent.length
        while at < end:
            index, within = divmod(at, step)
            length = min(end - at, step - within)
            block, start = (shards[index], within) if index in shards else (stripe.source, at)
            yield Extent(extent.offset + at - extent.block_offset, length, block, start)
            at += length

    move_extents(txn, [stripe.source], moved)


def move_extents(txn: Txn, blocks: Iterable[BlockId], moved: Callable[[Extent], Iterable[Extent]]) -> None:
    """Replace each extent in the pages that use these blocks with the result of `moved`, which has the same bytes."""

    def edits() -> Iterator[extents.Edit]:
        for ino, places in groupby(sorted(records.find_references(txn, blocks)), itemgetter(0)):
            for pages in extents.page_runs(txn, ino, ((page, page + 1) for _, page in places)):
                yield extents.Edit(ino, pages, [new for old in extents.in_pages(pages) for new in moved(old)])

    extents.store_moved(txn, edits())
