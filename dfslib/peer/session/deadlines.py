"""Time limits for calls to the namenode. They do not run out while the namenode waits for another mount."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final, TypeVar

from dfslib.errors import DfsError
from dfslib.runtime.backoff import Backoff

_NOTICE_S: Final = 1.0
"""The namenode repeats `Waiting` well within this time, so even a very short limit lasts until the next one."""
_RETRY_FIRST_S: Final = 0.05
_RETRY_MOST_S: Final = 1.0

T = TypeVar("T")


async def retrying(attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat `attempt` through outages, without a time limit. Raises its other errors."""
    backoff = Backoff(_RETRY_FIRST_S, _RETRY_MOST_S)
    while True:
        try:
            return await attempt()
        except DfsError as error:
            if not error.retryable:
                raise
        await asyncio.sleep(backoff.next_s())


class Deadlines:
    def __init__(self) -> None:
        self._running: dict[asyncio.Timeout, float] = {}
        """The length of each limit in seconds."""

    @asynccontextmanager
    async def within(self, limit_s: float | None) -> AsyncIterator[None]:
        """Like `asyncio.timeout`, except that `restart` extends it."""
        if limit_s is None:
            yield
            return
        async with asyncio.timeout(limit_s) as timeout:
            self._running[timeout] = limit_s
            try:
                yield
            finally:
                del self._running[timeout]

    def restart(self) -> None:
        """Start every running limit again."""
        now_s = asyncio.get_running_loop().time()
        for timeout, limit_s in self._running.items():
            if not timeout.expired():
                timeout.reschedule(now_s + limit_s + _NOTICE_S)
