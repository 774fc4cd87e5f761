"""Carry out the namenode's replication orders: fetch blocks from peers, verify and store them, a few at a time.

Orders may be repeated. If the block is already stored, it is verified and fetched only if it is wrong.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Final, NamedTuple, TypeVar

from dfslib.datanode.shard_reads import ShardReader
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.store.block_writer import IncomingBlock, NewBlock
from dfslib.datanode.store.volume_sync import VolumeSync
from dfslib.errors import ChecksumMismatch, DfsError, Exists, NotFound
from dfslib.model import BlockId, format_block
from dfslib.runtime.logs import event, traceback_of
from dfslib.runtime.pacing import Pace
from dfslib.runtime.tasks import staying_cancelled
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.block_source import describe_block, read_block
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.messages import CopyOrder
from dfslib.wire.stripes import LocatedStripe

log = logging.getLogger("dfs.replication")
T = TypeVar("T")

_WORKERS: Final = 4
"""Concurrent copies, so that some receive data while others wait for fsync."""
_GATHER_BYTES: Final = 1 << 20


class Outcomes(NamedTuple):
    """The blocks that were copied from peers or failed to copy, and are not yet reported to the namenode.

    Each block maps to the sequence number of its result.
    """

    copied: Mapping[BlockId, int]
    failed: Mapping[BlockId, int]


NO_OUTCOMES: Final = Outcomes({}, {})


class Replication:
    """Copies blocks from peer datanodes as the namenode orders. Event loop only.

    `order` queues the copies, and they run while the `running` context manager is active.
    """

    def __init__(
        self, store: BlockStore, sync: VolumeSync, pool: ThreadPoolExecutor, peers: PeerSession, pace: Pace,
        shards: ShardReader,
    ) -> None:  # fmt: skip
        """Start with an empty queue. `pace` limits the rate of reads from peer datanodes."""
        self._store = store
        self._sync = sync
        self._pace = pace
        self._pool = pool
        self._peers = peers
        self._shards = shards
        self._orders: asyncio.Queue[CopyOrder] = asyncio.Queue()
        self._known: set[int] = set()
        self._copied: dict[BlockId, int] = {}
        self._failed: dict[BlockId, int] = {}
        self._count = 0

    def order(self, orders: Sequence[CopyOrder]) -> None:
        for order in orders:
            if order.block not in self._known:
                self._known.add(order.block)
                self._orders.put_nowait(order)

    def outcomes(self) -> Outcomes:
        return Outcomes(dict(self._copied), dict(self._failed))

    def acknowledge(self, outcomes: Outcomes) -> None:
        """Drop the results that the namenode has acknowledged, keeping newer results for the same blocks."""
        for unreported, known in ((self._copied, outcomes.copied), (self._failed, outcomes.failed)):
            for block, number in known.items():
                if unreported.get(block) == number:
                    del unreported[block]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        workers = [asyncio.create_task(self._work(), name=f"replication-{n}") for n in range(_WORKERS)]
        try:
            yield
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)

    async def _work(self) -> None:
        while True:
            order = await self._orders.get()
            block = BlockId(order.block)
            try:
                if not await self._in_thread(self._has_valid_replica, order):
                    with staying_cancelled():
                        await self._copy(order)
            except DfsError as error:
                self._note(self._failed, block)
                log.warning(event("copy failed", block=format_block(block), error=error))
            except Exception as error:
                self._note(self._failed, block)
                line = event("copy failed", block=format_block(block), reason=repr(error))
                log.exception(line, exc_info=traceback_of(error))
            else:
                self._note(self._copied, block)
            finally:
                self._known.discard(order.block)

    def _note(self, unreported: dict[BlockId, int], block: BlockId) -> None:
        self._count += 1
        unreported[block] = self._count

    def _has_valid_replica(self, order: CopyOrder) -> bool:
        """Return whether the block is already stored, durable and valid. A corrupt replica is quarantined."""
        block = BlockId(order.block)
        self._store.keep(block)  # this order supersedes a deferred deletion
        try:
            with self._store.opened(block) as opened:
                if order.crc32c not in (None, opened.footer.crc32c):
                    return False
                opened.check(0, opened.size)
            if not self._store.unsynced.is_synced(block):
                self._sync.sync()
        except (NotFound, BadBlock):
            return False
        return True

    async def _copy(self, order: CopyOrder) -> None:
        """Fetch a block. A local replica with other content is deleted only after a peer has sent the correct data."""
        try:
            await self._fetch(order)
        except Exists as error:
            if order.crc32c is None:
                raise
            log.warning(
                event("replacing a replica with wrong content", block=format_block(BlockId(order.block)), reason=error)
            )
            await self._in_thread(self._store.delete, BlockId(order.block))
            await self._fetch(order)

    async def _fetch(self, order: CopyOrder) -> None:
        """Download a block from each peer in turn, until the data has the checksum given in the order.

        The checksum that a peer reports is not trusted, because it may be wrong.
        """
        if order.stripe is not None:
            return await self._rebuild(order, order.stripe)
        for turn in range(1, len(order.urls)):
            try:
                return await self._fetch_from([*order.urls[turn - 1 :], *order.urls[: turn - 1]], order)
            except ChecksumMismatch as error:
                url = order.urls[turn - 1]
                log.warning(
                    event(
                        "peer replica has wrong content",
                        block=format_block(BlockId(order.block)),
                        peer=url,
                        reason=error,
                    )
                )
        return await self._fetch_from([*order.urls[-1:], *order.urls[:-1]], order)

    async def _fetch_from(self, urls: Sequence[str], order: CopyOrder) -> None:
        block = BlockId(order.block)
        described = await describe_block(self._peers, urls, block, order.crc32c)
        with self._store.writing(block) as intent:
            new = NewBlock(block, described.origins, described.crc32c, intent=intent)
            await self._receive(new, read_block(self._peers, urls, block, 0, described.size), described.size)

    async def _rebuild(self, order: CopyOrder, located: LocatedStripe) -> None:
        """Compute a shard from the rest of its stripe. It is stored only if it has the checksum in the order."""
        block = BlockId(order.block)
        intact, origins = await self._shards.find_intact(located)
        with self._store.writing(block) as intent:
            new = NewBlock(block, origins, order.crc32c, intent=intent)
            await self._receive(new, self._shards.read(intact, block, 0, order.size), order.size)

    async def _receive(self, new: NewBlock, source: AsyncIterator[bytes], block_bytes: int) -> None:
        writer = await self._in_thread(IncomingBlock, self._store, new, block_bytes)
        try:
            gathered: list[bytes] = []
            size = 0
            async for piece in source:
                gathered.append(piece)
                size += len(piece)
                if size >= _GATHER_BYTES:
                    await self._in_thread(writer.write, gathered)
                    await asyncio.sleep(self._pace.delay_s(size))
                    gathered, size = [], 0
            await self._in_thread(writer.write, gathered)
            await asyncio.sleep(self._pace.delay_s(size))
            await self._in_thread(writer.finish)
        finally:
            # Does nothing after success. Runs in the pool because it waits for a write in progress.
            self._pool.submit(writer.abort)

    async def _in_thread(self, function: Callable[..., T], *arguments: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, function, *arguments)
