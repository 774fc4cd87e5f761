"""Tracks downloads for the heartbeat: the blocks that they still need, and the bytes sent to each client."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from dfslib.datanode.layouts import VersionLayout
from dfslib.wire import routes
from dfslib.wire.messages import DOWNLOADERS_MAX, DOWNLOADING_MAX

_LINGER_S: Final = 3.0
"""A client that reads a file in several requests sends the next one within this time."""
_CLIENT: Final = re.compile(rf"(?:^|&){routes.COUNTED_FOR}=([0-9A-Za-z]{{1,32}})(?:&|$)")


class Downloads:
    """Tracks running downloads, so that the namenode does not delete their blocks. Event loop only.

    A layout of None stands for a tar archive, whose blocks are not known in advance.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._running: Counter[VersionLayout | None] = Counter()
        self._ended_s: dict[VersionLayout | None, float] = {}
        self._sent: dict[str, int] = {}

    @contextmanager
    def running(self, layout: VersionLayout | None) -> Iterator[None]:
        """Register a running download, so that the namenode does not delete the blocks in `layout`.

        The blocks stay protected until _LINGER_S seconds after the `with` block ends.
        """
        self._running[layout] += 1
        try:
            yield
        finally:
            self._running[layout] -= 1
            if not self._running[layout]:
                del self._running[layout]
            self._ended_s[layout if len(self._ended_s) < DOWNLOADING_MAX else None] = self._monotonic()

    def needed_blocks(self) -> list[int] | None:
        """Return the blocks that running downloads need, or None if those are unknown or too many to list."""
        since_s = self._monotonic() - _LINGER_S
        self._ended_s = {layout: end_s for layout, end_s in self._ended_s.items() if end_s > since_s}
        blocks: set[int] = set()
        for layout in self._running.keys() | self._ended_s.keys():
            if layout is None or len(blocks) + len(layout.blocks) > DOWNLOADING_MAX:
                return None
            blocks |= layout.blocks
        return sorted(blocks)

    def meter(self, query: str) -> Callable[[int], None]:
        """Return a function that adds a byte count to one client's download traffic.

        `query` is the query string of the download URL, in which the namenode has identified the client.
        """
        found = _CLIENT.search(query)
        return partial(self._count, found[1] if found else "")

    def _count(self, client: str, size_bytes: int) -> None:
        if client not in self._sent and len(self._sent) >= DOWNLOADERS_MAX - 1:
            client = routes.OTHER_CLIENTS
        self._sent[client] = self._sent.get(client, 0) + size_bytes

    def take_counts(self) -> dict[str, int]:
        """Return the bytes sent to each client since the last call."""
        sent, self._sent = self._sent, {}
        return sent
