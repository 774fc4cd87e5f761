"""No client has all lines of a relayed exporter: he gets one more while he has fewer than are free.

So one alone has half of them, the next one half of the rest, and who has none gets one as long as there is any
(Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from dfslib.errors import ExporterAway
from dfslib.wire.exporters import LINES_MAX

TURN_S: Final = 10.0
"""So long a client waits for a line: less than ours wait for an answer."""


class Shares:
    def __init__(self) -> None:
        self._held: dict[str, Counter[str]] = {}
        """By exporter and client."""
        self._freed = asyncio.Event()
        """Set, and replaced, when a line is given back."""

    @asynccontextmanager
    async def line(self, exporter: str, client: str) -> AsyncIterator[None]:
        """Inside he may use one. Raises ExporterAway where his turn does not come."""
        try:
            async with asyncio.timeout(TURN_S):
                while self._has_his_share(exporter, client):
                    await self._freed.wait()
        except TimeoutError:
            raise ExporterAway(
                "the machine that has these files is relayed, and no more of its connections are free for this client"
            ) from None
        self._held.setdefault(exporter, Counter())[client] += 1
        try:
            yield
        finally:
            self._give_back(exporter, client)

    def _give_back(self, exporter: str, client: str) -> None:
        self._held[exporter] -= Counter([client])  # which drops who has none left
        if not self._held[exporter]:
            del self._held[exporter]
        self._freed.set()
        self._freed = asyncio.Event()

    def _has_his_share(self, exporter: str, client: str) -> bool:
        held = self._held.get(exporter)
        return held is not None and held[client] >= LINES_MAX - held.total()
