"""Fetches for the block cache: from this host's disk if it has the block, and otherwise from datanodes over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dfslib.model import BlockId, Buffer, NodeId
from dfslib.peer.blocks.block_cache import Fetching
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.local import LocalReader

Done = Callable[[Buffer | Exception], None]


class BlockFetches:
    def __init__(self, local: LocalReader, datanodes: Datanodes) -> None:
        self._local = local
        self._datanodes = datanodes

    def begin(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId], done: Done) -> Fetching:
        """Implements `block_cache.Fetch`."""

        def over_http() -> Fetching:
            return self._datanodes.begin(block, start, end, holders, done)

        if not self._local.has(block, holders):
            return over_http()
        fetch = _Fetch(over_http, done)
        fetch.current = self._local.read(block, start, end, holders, fetch.found)
        return fetch


class _Fetch:
    def __init__(self, over_http: Callable[[], Fetching], done: Done) -> None:
        self.current: Fetching | None = None
        self._over_http = over_http
        self._done = done

    def found(self, data: Buffer | None) -> None:
        if data is None:
            self.current = self._over_http()
        else:
            self._done(data)

    async def cancel(self) -> None:
        if self.current is not None:
            await self.current.cancel()
