"""Deduplicate retried changes: each is applied once, and every retry gets the same result."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, TypeVar

T = TypeVar("T")

_REMEMBERED: Final = 10_000
"""Results kept, in memory only. Clients retry within minutes or not at all."""


class Deduplicator:
    def __init__(self) -> None:
        self._known: OrderedDict[str, asyncio.Future[Any]] = OrderedDict()

    async def run(self, request: str, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, or return the result of an earlier run with the same request ID.

        Failures are not remembered. An empty ID disables deduplication.
        """
        if not request:
            return await work()
        known = self._known.get(request)
        if known is None:
            known = self._known[request] = asyncio.ensure_future(work())
            known.add_done_callback(partial(self._ended, request))
            if len(self._known) > _REMEMBERED:
                self._known.popitem(last=False)
        # Keep running if the client disconnects, so that its retry gets the result.
        done: T = await asyncio.shield(known)
        return done

    def _ended(self, request: str, done: asyncio.Future[Any]) -> None:
        if (done.cancelled() or done.exception() is not None) and self._known.get(request) is done:
            del self._known[request]

    async def close(self) -> None:
        """Wait for the running changes to finish."""
        await asyncio.gather(*self._known.values(), return_exceptions=True)
