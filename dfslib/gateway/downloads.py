"""Reads an object's bytes from this host's disk or from datanodes, a bounded distance ahead of the client."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from typing import Final, NamedTuple, TypeVar

from dfslib.errors import InputOutput, NotFound, SourceChanged
from dfslib.gateway.namenode import Namenode
from dfslib.model import BlockId, format_block
from dfslib.peer.blocks.block_cache import Fetching
from dfslib.peer.blocks.block_fetches import BlockFetches
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.local import LocalReader
from dfslib.wire.objects import Caller, Find, Found, Name

_PIECE_BYTES: Final = 2 << 20
_AHEAD_BYTES: Final = 6 << 20
_SHARED_BYTES: Final = 48 << 20
"""What all downloads together read ahead. With very many, each still gets `_PIECE_MIN_BYTES`."""
_PIECE_MIN_BYTES: Final = 128 << 10
_READS_MAX: Final = 16
"""Concurrent reads of one download, for a file with many short extents."""
_LOOKUPS_MAX: Final = 4
"""How often a layout is fetched again without any progress, because its blocks have moved."""
_ATTEMPTS: Final = 4

T = TypeVar("T")
Data = bytes | bytearray | memoryview


class _Stored(NamedTuple):
    """Bytes [start, end) of a block."""

    block: BlockId
    start: int
    end: int


class _Read(NamedTuple):
    """A piece that is being read. `data` gets its bytes or the error."""

    size: int
    data: asyncio.Future[Data | Exception]
    reading: Fetching | None


class Downloads:
    def __init__(self, namenode: Namenode, local: LocalReader, datanodes: Datanodes) -> None:
        self._namenode = namenode
        self._local = local
        self._fetches = BlockFetches(local, datanodes)
        self._running = 0

    def at_hand(self, found: Found, start: int, end: int) -> bytes | None:
        """Return bytes [start, end) if one extent has them all, in the layout or in this host's page cache."""
        if len(found.extents) != 1 or not found.extents[0].offset <= start < end <= found.extents[0].end:
            return None
        extent = found.extents[0]
        start, end = (at - extent.offset + extent.block_offset for at in (start, end))
        if (deferred := found.deferred.get(extent.block)) is not None:
            return deferred[start:end] if end <= len(deferred) else None
        is_local = self._local.has(extent.block, found.holders[extent.block])
        return None if not is_local or (data := self._local.find(extent.block, start, end)) is None else bytes(data)

    async def read(self, caller: Caller, name: Name, found: Found, start: int, end: int) -> AsyncGenerator[Data, None]:
        """Yield bytes [start, end) of the version `found`, whose layout begins at `start` or is empty.

        Raises SourceChanged if more of the layout is needed and the object has been replaced, and InputOutput.
        """
        self._running += 1
        is_known, lookups = found.end > start, 0
        reads: deque[_Read] = deque()
        try:
            while start < end:
                if not is_known:
                    found = await self._find_again(caller, name, found, start, end)
                pieces, is_known = self._pieces(found, start, min(end, found.end)), False
                while self._read_ahead(reads, pieces, found):
                    data = await reads[0].data
                    size = reads.popleft().size
                    if isinstance(data, NotFound) and (lookups := lookups + 1) <= _LOOKUPS_MAX:
                        await _cancel(reads)
                        break
                    if isinstance(data, Exception):
                        raise InputOutput(data.message) if isinstance(data, NotFound) else data
                    if len(data) != size:
                        raise InputOutput(f"a datanode sent {len(data)} bytes instead of {size}")
                    start, lookups = start + size, 0
                    yield data
        finally:
            self._running -= 1
            await _cancel(reads)

    async def _find_again(self, caller: Caller, name: Name, before: Found, start: int, end: int) -> Found:
        try:
            found = await self._namenode.call(caller, Find(name, start, end), Found)
        except NotFound:
            raise SourceChanged("the object was removed while it was being read") from None
        if (found.attr.ino, found.attr.version) != (before.attr.ino, before.attr.version):
            raise SourceChanged("the object was replaced while it was being read")
        return found

    @property
    def _ahead_bytes(self) -> int:
        return min(_AHEAD_BYTES, _SHARED_BYTES // self._running)

    @property
    def _piece_bytes(self) -> int:
        return max(_PIECE_MIN_BYTES, min(_PIECE_BYTES, self._ahead_bytes // 3))

    def _read_ahead(self, reads: deque[_Read], pieces: Iterator[_Stored | bytes], found: Found) -> bool:
        """Start reading further pieces, and return whether any is pending."""
        while len(reads) < _READS_MAX and sum(one.size for one in reads) < self._ahead_bytes - self._piece_bytes:
            if (piece := next(pieces, None)) is None:
                break
            reads.append(self._begin(piece, found))
        if not reads and (piece := next(pieces, None)) is not None:
            reads.append(self._begin(piece, found))
        return bool(reads)

    def _begin(self, piece: _Stored | bytes, found: Found) -> _Read:
        data: asyncio.Future[Data | Exception] = asyncio.get_running_loop().create_future()
        if isinstance(piece, bytes):
            data.set_result(piece)
            return _Read(len(piece), data, None)

        def done(outcome: Data | Exception) -> None:
            if not data.done():
                data.set_result(outcome)

        return _Read(piece.end - piece.start, data, self._fetches.begin(*piece, found.holders[piece.block], done))

    def _pieces(self, found: Found, start: int, end: int) -> Iterator[_Stored | bytes]:
        """Yield the ranges of blocks that make up bytes [start, end), or the bytes themselves if they are known."""
        extents = deque(found.extents)
        while start < end:
            while extents and extents[0].end <= start:
                extents.popleft()
            stop = min(end, start + self._piece_bytes)
            if not extents or start < extents[0].offset:
                stop = min(stop, extents[0].offset) if extents else stop
                yield bytes(stop - start)
            else:
                extent = extents[0]
                stop, shift = min(stop, extent.end), extent.block_offset - extent.offset
                if (deferred := found.deferred.get(extent.block)) is None:
                    yield _Stored(extent.block, start + shift, stop + shift)
                elif len(deferred) < stop + shift:
                    raise InputOutput(f"the namenode did not send block {format_block(extent.block)}")
                else:
                    yield deferred[start + shift : stop + shift]
            start = stop


async def _cancel(reads: deque[_Read]) -> None:
    while reads:
        if (reading := reads.pop().reading) is not None:
            await reading.cancel()


async def retry_if_replaced(answer: Callable[[], Awaitable[T]], has_begun: Callable[[], bool]) -> T:
    """Call `answer`, and again if its file is replaced before the response has begun. Raises SourceChanged."""
    for _ in range(_ATTEMPTS - 1):
        try:
            return await answer()
        except SourceChanged:
            if has_begun():
                raise
    return await answer()
