"""Bounds the written bytes that are not on the datanodes yet, across all files of a mount."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from dfslib.errors import Unavailable


class Budget:
    """A FIFO semaphore over buffered bytes.

    `pressure` is called when a writer has to wait, and should start sending buffers. `changed` receives the number of
    bytes in use. `timeout_s` is how long a writer waits while no bytes leave the buffer.
    """

    def __init__(
        self, limit_bytes: int, timeout_s: float, pressure: Callable[[], None], changed: Callable[[int], None]
    ) -> None:
        self._limit = limit_bytes
        self._timeout_s = timeout_s
        self._pressure = pressure
        self._changed = changed
        self._used = 0
        self._given_s = float("-inf")
        """When bytes last left the buffer while a writer was waiting, which restarts its timeout."""
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    @property
    def used_bytes(self) -> int:
        return self._used

    @property
    def limit_bytes(self) -> int:
        return self._limit

    async def take(self, size: int, *, at_once: bool = False) -> None:
        """Acquire `size` bytes, or raise Unavailable after the timeout. With `at_once`, ignore the limit."""
        if at_once or (not self._waiting and self._fits(size)):
            self._add(size)
            return
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        began_s = loop.time()
        self._waiting.append((size, turn))
        self._pressure()
        try:
            while not turn.done():
                if (left_s := max(began_s, self._given_s) + self._timeout_s - loop.time()) <= 0:
                    raise Unavailable(
                        f"the write buffer is full: the datanodes accepted no data for {self._timeout_s:g} s"
                    )
                await asyncio.wait([turn], timeout=left_s)
        except BaseException:
            if turn.done():
                self.give(size)  # it was granted at the same moment
            else:
                self._waiting = deque(entry for entry in self._waiting if entry[1] is not turn)
                self._serve()
            raise

    def give(self, size: int) -> None:
        if size and self._waiting:
            self._given_s = self._waiting[0][1].get_loop().time()
        self._add(-size)
        self._serve()

    def _add(self, size: int) -> None:
        self._used += size
        self._changed(self._used)

    def _fits(self, size: int) -> bool:
        return self._used + size <= self._limit or not self._used  # a single write may exceed the limit

    def _serve(self) -> None:
        while self._waiting and self._fits(self._waiting[0][0]):
            size, turn = self._waiting.popleft()
            self._add(size)
            turn.set_result(None)
