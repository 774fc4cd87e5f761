"""Moves bytes that are in use into a new block, and points their files at it.

Readers notice nothing: the bytes are the same, what they lay in is left in the transaction that points the files at
the new block. What was overwritten while its bytes were being copied stays as it is. So does a file that asks for more
copies than the new block has: it shares bytes with another one, or has just changed its mind, and is moved next time.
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
"""Who makes these transactions, for those who watch them: no file has other bytes afterwards."""
PIECES_MAX: Final = 1000
"""Pieces in one new block: what its origins' header has room for."""


class UsedPiece(NamedTuple):
    """Bytes of an old block that are in use, and for whom."""

    block: BlockId
    start: int
    end: int
    ino: InodeId
    offset: int

    @property
    def size(self) -> int:
        return self.end - self.start


class _Moved(NamedTuple):
    """Where bytes [start, end) of an old block lie in the new one."""

    start: int
    end: int
    to: int


_start = attrgetter("start")


class Writer(Protocol):
    """Writes blocks that are in memory, as BlockWriter does."""

    @property
    def has_datanodes(self) -> bool: ...

    def copies(self, replication: int) -> int: ...

    def check_space(self, copies: int, size: int = 0) -> None: ...

    async def write(self, data: bytes, origins: Sequence[Origin], copies: int) -> BlockRef: ...

    def release(self, block: BlockId, nodes: Sequence[NodeId], *, used: bool) -> None: ...


Confirm = Callable[[BlockRef, bytes, int], Awaitable[BlockRef]]
"""The block, with those datanodes that are sure to have these bytes. Raises NotEnoughDatanodes."""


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
        """Write `data`, the bytes of the pieces one behind the other, as a new block in so many copies, and point
        the files there. `paths`: of the files, as far as they are known. Raises NotEnoughDatanodes or NoSpace; then
        nothing has changed."""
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
    """The parts of blocks that extents use, each byte once, however many files share it; in order."""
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
    """For whom the bytes of the new block are, in which the pieces lie one behind the other."""
    return [Origin(paths.get(piece.ino, b""), piece.ino, piece.offset, piece.size, at) for piece, at in _laid(pieces)]


def _ranges(pieces: Sequence[UsedPiece]) -> dict[BlockId, list[_Moved]]:
    ranges: dict[BlockId, list[_Moved]] = {}
    for piece, at in _laid(pieces):
        ranges.setdefault(piece.block, []).append(_Moved(piece.start, piece.end, at))
    return {block: sorted(moved) for block, moved in ranges.items()}


def _laid(pieces: Sequence[UsedPiece]) -> Iterator[tuple[UsedPiece, int]]:
    """The pieces, each with where it begins when they lie one behind the other."""
    return zip(pieces, accumulate((piece.size for piece in pieces), initial=0), strict=False)


def _repoint(
    txn: Txn, ref: BlockRef, ranges: Mapping[BlockId, Sequence[_Moved]], suffices: Callable[[int], bool]
) -> None:
    """`suffices`: whether the new block is enough for a file of this replication. Where all of it was overwritten
    meanwhile, it is garbage as it was entered, and is collected. A deferred block that was overwritten meanwhile is
    left to the next round of deferral.py."""
    extents.add_block(txn, ref)

    def changes() -> Iterator[extents.ChunkChange]:
        """One at a time: each chunk may have thousands of extents."""
        for ino, index in _chunks(txn, ranges):
            if suffices(records.get_attr(txn, ino).replication):
                old = records.get_chunk(txn, ino, index)
                new = extents.join([_moved(extent, ranges.get(extent.block, ()), ref.block) for extent in old])
                if new != old:
                    yield extents.ChunkChange(ino, index, old, new)

    extents.store_moved(txn, changes())


def _moved(extent: Extent, ranges: Sequence[_Moved], new: BlockId) -> Extent:
    """The extent on the new block, if all of it is in the last of the `ranges`, which are in order, that begins no
    later."""
    start = extent.block_offset
    index = bisect_right(ranges, start, key=_start) - 1
    if index >= 0 and start + extent.length <= (copied := ranges[index]).end:
        return Extent(extent.offset, extent.length, new, copied.to + start - copied.start)
    return extent
