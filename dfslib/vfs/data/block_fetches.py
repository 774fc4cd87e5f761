"""What the cache of blocks fetches: from this host's disk where that has the block, else from datanodes over HTTP."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from dfslib.model import BlockId, NodeId
from dfslib.vfs.data.block_cache import Fetching
from dfslib.vfs.data.datanodes import Datanodes
from dfslib.vfs.data.local import LocalReader
from dfslib.vfs.filesystem import Buffer

Done = Callable[[Buffer | Exception], None]


class BlockFetches:
    def __init__(self, local: LocalReader, datanodes: Datanodes) -> None:
        self._local = local
        self._datanodes = datanodes

    def begin(self, block: BlockId, start: int, end: int, holders: Sequence[NodeId], done: Done) -> Fetching:
        """As block_cache.Fetch."""

        def elsewhere() -> Fetching:
            return self._datanodes.begin(block, start, end, holders, done)

        if not self._local.has(block, holders):
            return elsewhere()
        fetch = _Fetch(elsewhere, done)
        fetch.under_way = self._local.read(block, start, end, holders, fetch.found)
        return fetch


class _Fetch:
    def __init__(self, elsewhere: Callable[[], Fetching], done: Done) -> None:
        self.under_way: Fetching | None = None
        self._elsewhere = elsewhere
        self._done = done

    def found(self, data: Buffer | None) -> None:
        if data is None:
            self.under_way = self._elsewhere()
        else:
            self._done(data)

    async def cancel(self) -> None:
        if self.under_way is not None:
            await self.under_way.cancel()
