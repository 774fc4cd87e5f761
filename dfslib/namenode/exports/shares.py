"""Share a relayed exporter's tunnels fairly: a client gets another only while it holds fewer than are free.

A single client can use half of them and the next one half of the rest. A client with none gets one if any is free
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

TUNNEL_WAIT_S: Final = 10.0
"""How long a request waits for a tunnel; shorter than the response timeout of DFS clients."""


class TunnelShares:
    def __init__(self) -> None:
        self._held: dict[str, Counter[str]] = {}
        """Tunnels in use, by exporter and client."""
        self._freed = asyncio.Event()
        """Set and replaced whenever a tunnel is released."""

    @asynccontextmanager
    async def tunnel(self, exporter: str, client: str) -> AsyncIterator[None]:
        """Reserve a tunnel for the client during the body. Raises ExporterAway if none is available in time."""
        try:
            async with asyncio.timeout(TUNNEL_WAIT_S):
                while self._is_at_limit(exporter, client):
                    await self._freed.wait()
        except TimeoutError:
            raise ExporterAway(
                "this client has too many connections to a relayed exporter: close some, or try again later"
            ) from None
        self._held.setdefault(exporter, Counter())[client] += 1
        try:
            yield
        finally:
            self._release(exporter, client)

    def _release(self, exporter: str, client: str) -> None:
        self._held[exporter] -= Counter([client])  # also drops clients whose count reaches zero
        if not self._held[exporter]:
            del self._held[exporter]
        self._freed.set()
        self._freed = asyncio.Event()

    def _is_at_limit(self, exporter: str, client: str) -> bool:
        held = self._held.get(exporter)
        return held is not None and held[client] >= LINES_MAX - held.total()
