"""Bounds the written bytes that are not on the datanodes yet, across all mounts of a process."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from dfslib.errors import Unavailable
from dfslib.peer.blocks.block_cache import CachePool

_GUARANTEED_PART: Final = 32
"""Each mount may always buffer this fraction of the limit, so that one that cannot flush stops no other."""
_STALL_S: Final = 1.0
"""The buffer counts as stalled when no bytes have left it for this long."""


class Memory:
    """The memory for file data. Buffered writes may use half of `size_bytes`, and the block cache has what is left."""

    def __init__(self, size_bytes: int) -> None:
        self.size_bytes: Final = size_bytes
        self.cache: Final = CachePool(size_bytes)
        self.written_bytes = 0
        self.starved: Final[dict[Budget, None]] = {}
        """The budgets with waiting writers, in the order in which they are served."""

    def add_written(self, size: int) -> None:
        self.written_bytes += size
        self.cache.limit(self.size_bytes - self.written_bytes)


class Budget:
    """One mount's FIFO semaphore over the buffered bytes in `memory`.

    `pressure` is called when a writer has to wait, and should start sending buffers. `timeout_s` is how long a writer
    waits while no bytes leave the buffer.
    """

    def __init__(self, memory: Memory, timeout_s: float, pressure: Callable[[], None]) -> None:
        self._memory = memory
        self._limit = memory.size_bytes // 2
        self._timeout_s = timeout_s
        self._pressure = pressure
        self._used = 0
        self._given_s = float("-inf")
        """When bytes last left the buffer while a writer was waiting, which restarts its timeout."""
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @property
    def used_bytes(self) -> int:
        return self._used

    async def take(self, size: int, *, at_once: bool = False, by_kernel: bool = False) -> None:
        """Acquire `size` bytes, or raise Unavailable after the timeout. With `at_once`, ignore the limit.

        `by_kernel` marks the write-back of mapped pages. A killed process cannot exit before that has ended, so it may
        also use the block cache's half of the memory while the buffer is stalled.
        """
        if at_once or (not self._waiting and self._fits(size)):
            self._add(size)
            return
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        began_s = loop.time()
        self._waiting.append((size, turn))
        self._memory.starved[self] = None
        self._pressure()
        try:
            while not turn.done():
                stalled_s = loop.time() - max(began_s, self._given_s)
                if by_kernel and stalled_s >= _STALL_S and self._memory.written_bytes + size <= self._memory.size_bytes:
                    self._add(size)
                    self._withdraw(turn)
                    return
                if (left_s := self._timeout_s - stalled_s) <= 0:
                    raise Unavailable(
                        f"the write buffer is full: the datanodes accepted no data for {self._timeout_s:g} s"
                    )
                await asyncio.wait([turn], timeout=min(left_s, _STALL_S) if by_kernel else left_s)
        except BaseException:
            if turn.done():
                self.give(size)  # it was granted at the same moment
            else:
                self._withdraw(turn)
            raise

    def give(self, size: int) -> None:
        if size and self._waiting:
            self._given_s = self._waiting[0][1].get_loop().time()
        self._add(-size)
        if self._memory.starved:
            for budget in list(self._memory.starved):
                budget._serve()

    def close(self) -> None:
        """Return the bytes of the writes that were never flushed."""
        self.give(self._used)

    def _add(self, size: int) -> None:
        self._used += size
        self._memory.add_written(size)

    def _fits(self, size: int) -> bool:
        return (
            self._memory.written_bytes + size <= self._limit
            or self._used + size <= self._limit // _GUARANTEED_PART
            or not self._used  # a single write may exceed the limit
        )

    def _withdraw(self, turn: asyncio.Future[None]) -> None:
        self._waiting = deque(entry for entry in self._waiting if entry[1] is not turn)
        self._serve()

    def _serve(self) -> None:
        while self._waiting and self._fits(self._waiting[0][0]):
            size, turn = self._waiting.popleft()
            self._add(size)
            turn.set_result(None)
            self._memory.starved[self] = self._memory.starved.pop(self)  # the other mounts go first next time
        if not self._waiting:
            self._memory.starved.pop(self, None)
