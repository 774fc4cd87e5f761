"""Turns blocks that datanodes report and the restored metadata lacks into files in /lost+found.

Pending blocks are kept only in memory, because datanodes report them again after a restart.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InputOutput
from dfslib.model import BlockId, BlockRef, NodeId, format_block
from dfslib.namenode.history.engine import change_tree
from dfslib.namenode.metadata.engine import MetadataEngine, Txn
from dfslib.namenode.namespace.fsck.lost_found import FoundBlock, adopt
from dfslib.namenode.recovery.restore import lost_shards
from dfslib.namenode.recovery.restore.lost_shards import GATHER_S, FoundStripe
from dfslib.runtime.logs import event
from dfslib.transfer.block_source import describe_block
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.stripes import Stripe

log = logging.getLogger("dfs.checkpoint")

_BATCH: Final = 200


class Finder:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        urls: Callable[[Sequence[NodeId]], list[str]],
        wall_ns: Callable[[], int],
        monotonic: Callable[[], float] = float,
        is_held: Callable[[], bool] = bool,
    ) -> None:
        """Recover unreferenced blocks into /lost+found. `urls` maps datanode IDs to the URLs of the reachable ones.

        `is_held` returns whether unknown blocks are still kept on the datanodes.
        """
        self._monotonic = monotonic
        self._is_held = is_held
        self._stripes: dict[Stripe, FoundStripe] = {}
        self._session = session
        self._engine = engine
        self._urls = urls
        self._wall_ns = wall_ns
        self._waiting: dict[BlockId, set[NodeId]] = {}

    def found(self, blocks: Iterable[int], node: NodeId) -> None:
        for block in blocks:
            self._waiting.setdefault(BlockId(block), set()).add(node)

    async def run_once(self) -> int:
        """Create files in /lost+found for the reported unreferenced blocks, and return how many were recovered.

        A block whose size and checksum no datanode can supply now is retried in the next call.
        """
        total = 0
        later: dict[BlockId, set[NodeId]] = {}
        try:
            while self._waiting:
                batch = [self._waiting.popitem() for _ in range(min(_BATCH, len(self._waiting)))]
                for block, nodes in batch:
                    later.setdefault(block, set()).update(nodes)
                described = [found for one in batch if (found := await self._describe(*one)) is not None]
                plain = [found for found in described if not self._set_aside_shard(found)]
                adopt_all = partial(_adopt_all, plain, self._wall_ns())
                total += await self._engine.transact(partial(change_tree, adopt_all))
                for found in described:
                    del later[found.ref.block]
        finally:  # also if a transaction fails: they would not be reported again before they could be deleted
            for block, nodes in later.items():
                self._waiting.setdefault(block, set()).update(nodes)
        total += await self._recover_stripes()
        if total:
            log.warning(event("blocks that the restored metadata lacks are in /lost+found", blocks=total))
        return total

    def _set_aside_shard(self, found: FoundBlock) -> bool:
        """Add a found block to its stripe. Return False if it is not a shard."""
        if (stripe := lost_shards.stripe_of(found)) is None:
            return False
        shards = self._stripes.setdefault(stripe, FoundStripe(stripe, {}, self._monotonic())).shards
        index = stripe.shards.index(found.ref.block)
        nodes = tuple(sorted({*found.ref.nodes, *shards.get(index, found).ref.nodes}))
        shards[index] = found._replace(ref=replace(found.ref, nodes=nodes))
        return True

    async def _recover_stripes(self) -> int:
        """Record the found shards that are needed. The others wait, because their source may turn out to be lost."""
        total = 0
        for stripe, found in list(self._stripes.items()):
            if not self._is_held():  # the datanodes may have deleted the shards
                self._stripes.clear()
                break
            is_due = found.is_decodable or self._monotonic() - found.since_s >= GATHER_S
            is_readable = partial(lost_shards.is_source_readable, stripe=stripe, urls=self._urls)
            if is_due and not self._engine.read(is_readable):
                total += await self._engine.transact(partial(lost_shards.recover, found=found, now_ns=self._wall_ns()))
                self._stripes.pop(stripe)
            await asyncio.sleep(0)
        return total

    async def _describe(self, block: BlockId, nodes: set[NodeId]) -> FoundBlock | None:
        holders = tuple(sorted(nodes))
        try:
            found = await describe_block(self._session, self._urls(holders), block)
        except InputOutput as error:
            log.info(event("unknown block cannot be described yet", block=format_block(block), reason=error))
            return None
        return FoundBlock(BlockRef(block, found.size, found.crc32c, holders), found.origins)


def _adopt_all(found: Sequence[FoundBlock], now_ns: int, txn: Txn) -> int:
    return sum(adopt(txn, one, now_ns) for one in found)
