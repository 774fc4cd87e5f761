"""Moves live bytes into a new block, and points their files at it.

Readers notice nothing: the bytes are the same, and one transaction switches the extents and releases the old blocks.
Ranges overwritten during the copy are left alone. So is a file that wants more replicas than the new block has, because
it shares bytes with another file or its replication has just changed. It is moved next time.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate
from operator import attrgetter
from types import MappingProxyType
from typing import Final, NamedTuple, Protocol

from dfslib.model import REPLICATION_ALL, BlockId, BlockRef, Extent, InodeId, NodeId, Origin
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import extents, records

MOVING: Final = object()
"""Marks a move's transaction for watchers of the engine: it changes no file's content."""
PIECES_MAX: Final = 1000
"""The most pieces in a new block, limited by the size of the header that lists its origins."""


class UsedPiece(NamedTuple):
    """A live byte range of an old block, and the file and offset that use it."""

    block: BlockId
    start: int
    end: int
    ino: InodeId
    offset: int

    @property
    def size(self) -> int:
        return self.end - self.start


class _Moved(NamedTuple):
    """The offset `to` in the new block of bytes [start, end) of an old block."""

    start: int
    end: int
    to: int


_start = attrgetter("start")


class Writer(Protocol):
    """The interface for writing a block from memory to datanodes. BlockWriter implements it."""

    @property
    def has_datanodes(self) -> bool: ...

    def copies(self, replication: int) -> int: ...

    def check_space(self, copies: int, size: int = 0) -> None: ...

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
    ) -> BlockRef:
        """Write `data`, the concatenated pieces, as a new block with `copies` replicas, and point the files at it.

        `paths` has the files' paths, if they are known. Raises NotEnoughDatanodes or NoSpace without changing anything.
        """
        ref = await self._writer.write(data, _origins(pieces, paths), copies)
        used = False
        try:
            confirmed, ranges = await self._confirm(ref, data, copies), _ranges(pieces)
            suffices = partial(self._suffices, copies)
            await self._engine.transact(lambda txn: _repoint(txn, confirmed, ranges, suffices), MOVING)
            used = True
        finally:
            self._writer.release(ref.block, ref.nodes, used=used)
        return confirmed

    def _suffices(self, copies: int, replication: int) -> bool:
        wanted = self._writer.copies(replication)
        return copies == REPLICATION_ALL or (wanted != REPLICATION_ALL and wanted <= copies)


def pieces_of(txn: ReadTxn, blocks: Iterable[BlockId]) -> dict[BlockId, list[UsedPiece]]:
    """Return the live ranges of each block in order. Ranges that files share are merged, so each byte occurs once."""
    wanted: dict[BlockId, list[UsedPiece]] = {block: [] for block in blocks}
    for ino, index in _chunks(txn, wanted):
        for extent in records.get_chunk(txn, ino, index):
            if (used := wanted.get(extent.block)) is not None:
                start = extent.block_offset
                used.append(UsedPiece(extent.block, start, start + extent.length, ino, extent.offset))
    return {block: _merged(used) for block, used in wanted.items()}


def _merged(pieces: list[UsedPiece]) -> list[UsedPiece]:
    merged: list[UsedPiece] = []
    for piece in sorted(pieces, key=lambda piece: piece.start):
        if merged and piece.start <= merged[-1].end:
            merged[-1] = merged[-1]._replace(end=max(merged[-1].end, piece.end))
        else:
            merged.append(piece)
    return merged


def _chunks(txn: ReadTxn, blocks: Iterable[BlockId]) -> list[tuple[InodeId, int]]:
    """The chunks that use any of the blocks, each once."""
    return sorted(records.find_references(txn, blocks))


def _origins(pieces: Sequence[UsedPiece], paths: Mapping[InodeId, bytes]) -> list[Origin]:
    """Return the origins of a new block that consists of the concatenated pieces."""
    return [
        Origin(paths.get(piece.ino, b""), piece.ino, piece.offset, piece.size, at)
        for piece, at in _with_offsets(pieces)
    ]


def _ranges(pieces: Sequence[UsedPiece]) -> dict[BlockId, list[_Moved]]:
    ranges: dict[BlockId, list[_Moved]] = {}
    for piece, at in _with_offsets(pieces):
        ranges.setdefault(piece.block, []).append(_Moved(piece.start, piece.end, at))
    return {block: sorted(moved) for block, moved in ranges.items()}


def _with_offsets(pieces: Sequence[UsedPiece]) -> Iterator[tuple[UsedPiece, int]]:
    """Pair each piece with its offset in the concatenation of all pieces."""
    return zip(pieces, accumulate((piece.size for piece in pieces), initial=0), strict=False)


def _repoint(
    txn: Txn, ref: BlockRef, ranges: Mapping[BlockId, Sequence[_Moved]], suffices: Callable[[int], bool]
) -> None:
    """Add the new block, and point the extents that are still within `ranges` at it.

    `suffices` returns whether the block has enough replicas for a file's replication. If all ranges were overwritten
    meanwhile, the new block is garbage from the start and is collected. A deferred block that was overwritten meanwhile
    is left to the next round of deferral.py.
    """
    extents.add_block(txn, ref)

    def changes() -> Iterator[extents.ChunkChange]:
        """Yield the changes lazily, because each chunk may have thousands of extents."""
        for ino, index in _chunks(txn, ranges):
            if suffices(records.get_attr(txn, ino).replication):
                old = records.get_chunk(txn, ino, index)
                new = extents.join([_moved(extent, ranges.get(extent.block, ()), ref.block) for extent in old])
                if new != old:
                    yield extents.ChunkChange(ino, index, old, new)

    extents.store_moved(txn, changes())


def _moved(extent: Extent, ranges: Sequence[_Moved], new: BlockId) -> Extent:
    """Return the extent pointed at the new block if one of the sorted `ranges` contains it, or else unchanged."""
    start = extent.block_offset
    index = bisect_right(ranges, start, key=_start) - 1
    if index >= 0 and start + extent.length <= (copied := ranges[index]).end:
        return Extent(extent.offset, extent.length, new, copied.to + start - copied.start)
    return extent
