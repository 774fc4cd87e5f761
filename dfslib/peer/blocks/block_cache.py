"""A bounded LRU cache of pieces of blocks.

Blocks never change, so the cache is never stale. Concurrent readers of a piece share one fetch.

The caches of one process share a `CachePool`, which has the limit and decides what to evict. Each cache finds only the
pieces that it has fetched itself, so no mount reads what was fetched with another's token.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from dfslib.errors import InputOutput
from dfslib.model import BlockId, Buffer, NodeId
from dfslib.runtime.tasks import settle

PAGE: Final = 4 << 10
"""The smallest range that a datanode reads and verifies, and that the kernel caches."""
UNIT: Final = 64 << 10
"""The smallest aligned range that is fetched for read-ahead. Small files are stored next to each other."""
_PIECE_COST: Final = 1 << 10
"""The memory overhead of a piece."""


class Fetching(Protocol):
    async def cancel(self) -> None:
        """Stop the fetch. Its callback is no longer called."""


Fetch = Callable[[BlockId, int, int, Sequence[NodeId], Callable[[Buffer | Exception], None]], Fetching]
"""(block, start, end, holders, callback): starts a fetch, and later calls the callback with the bytes or an error."""


class CachedPiece:
    """The bytes [start, start + length) of a block, or fewer if the block ends earlier.

    `data` is set when they arrive, and `error` if the fetch fails.
    """

    __slots__ = ("_waiters", "data", "error", "fetching", "length", "start")

    def __init__(self, start: int, length: int) -> None:
        self.start = start
        self.length = length
        self.fetching: Fetching | None = None
        self.data: memoryview | None = None
        self.error: Exception | None = None
        self._waiters: list[Callable[[], None]] = []

    def settle(self, found: Buffer | Exception) -> None:
        if isinstance(found, Exception):
            self.error = found
        else:
            self.data = memoryview(found)
        self.fetching = None
        waiters, self._waiters = self._waiters, []
        for callback in waiters:
            callback()

    def when_settled(self, callback: Callable[[], None]) -> None:
        """Register a callback for when `data` or `error` is set. Neither may be set yet."""
        self._waiters.append(callback)

    async def arrival(self) -> None:
        """Wait until `data` or `error` is set. Cancelling the wait does not cancel the fetch."""
        if self.data is None and self.error is None:
            waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.when_settled(partial(settle, waiter, None))
            await waiter

    def part(self, start: int, end: int) -> memoryview:
        """Return the block's bytes [start, end), which must have arrived. Raises InputOutput if it is shorter."""
        assert self.data is not None
        data = self.data[start - self.start : end - self.start]
        if len(data) != end - start:
            raise InputOutput("a block is shorter than its extents")
        return data


class CachePool:
    """The memory of one or more caches. `pieces` are in LRU order, each with its cache and block."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit = limit_bytes
        self.pieces: Final[OrderedDict[CachedPiece, tuple[BlockCache, BlockId]]] = OrderedDict()
        self.used_bytes = 0

    def limit(self, limit_bytes: int) -> None:
        """Set the size limit, and evict pieces down to it."""
        self._limit = limit_bytes
        self._shrink()

    def add(self, piece: CachedPiece, cache: BlockCache, block: BlockId) -> None:
        self.pieces[piece] = cache, block
        self.used_bytes += piece.length + _PIECE_COST
        self._shrink()

    def remove(self, piece: CachedPiece) -> None:
        if (entry := self.pieces.pop(piece, None)) is not None:
            self.used_bytes -= piece.length + _PIECE_COST
            cache, block = entry
            cache.evicted(piece, block)

    def _shrink(self) -> None:
        while self.used_bytes > self._limit and len(self.pieces) > 1:
            self.remove(next(iter(self.pieces)))


class BlockCache:
    """Long pieces are indexed by unit and short ones by page, so that a piece has few index entries."""

    def __init__(self, pool: CachePool, fetch: Fetch) -> None:
        self._pool = pool
        self._fetch = fetch
        self._units: dict[tuple[BlockId, int], CachedPiece] = {}
        self._pages: dict[tuple[BlockId, int], CachedPiece] = {}

    def find(self, block: BlockId, position: int) -> CachedPiece | None:
        """Return the piece that covers this byte of the block, whether it has arrived or not."""
        piece = self._units.get((block, position // UNIT)) or self._pages.get((block, position // PAGE))
        if piece is not None:
            self._pool.pieces.move_to_end(piece)
        return piece

    def start(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId], grain: int) -> CachedPiece:
        """Start fetching [start, end), aligned to `grain` (PAGE or UNIT). `start` must not be cached.

        The fetch stops at the first grain that is already cached.
        """
        first = start // grain
        last = first + 1
        while last * grain < end and not self._has(block, last * grain, grain):
            last += 1
        start, end = first * grain, last * grain
        piece = CachedPiece(start, end - start)
        piece.fetching = self._fetch(block, start, end, holders, partial(self._arrived, piece))
        table, size = self._table(piece)
        for number in range(start // size, end // size):
            table[(block, number)] = piece
        self._pool.add(piece, self, block)
        return piece

    def _has(self, block: BlockId, position: int, grain: int) -> bool:
        """Return whether a grain is cached. Cached pages do not prevent fetching their whole unit."""
        return (block, position // UNIT) in self._units or (grain == PAGE and (block, position // PAGE) in self._pages)

    def _table(self, piece: CachedPiece) -> tuple[dict[tuple[BlockId, int], CachedPiece], int]:
        """Return the index that holds the piece, and its granularity."""
        if piece.start % UNIT or piece.length % UNIT:
            return self._pages, PAGE
        return self._units, UNIT

    def _arrived(self, piece: CachedPiece, found: Buffer | Exception) -> None:
        if isinstance(found, Exception):
            self._pool.remove(piece)  # current waiters get the error, and the next reader retries
        piece.settle(found)

    def evicted(self, piece: CachedPiece, block: BlockId) -> None:
        """Remove a piece that has left the pool from the index."""
        table, size = self._table(piece)
        for number in range(piece.start // size, (piece.start + piece.length) // size):
            if table.get((block, number)) is piece:
                del table[(block, number)]

    async def close(self) -> None:
        for piece in [piece for piece, (cache, _) in self._pool.pieces.items() if cache is self]:
            self._pool.remove(piece)
            if piece.fetching is not None:
                await piece.fetching.cancel()
                piece.settle(InputOutput("the mount is shutting down"))
