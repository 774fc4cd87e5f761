"""Turns blocks that datanodes report and the restored metadata lacks into files in /lost+found.

Pending blocks are kept only in memory, because datanodes report them again after a restart.

Files that the metadata does have may need unknown shards (lost_shards.py), and a datanode may report those only after
the hold has ended. So restored metadata never deletes an unknown block before its footer has been examined.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InputOutput
from dfslib.model import BlockId, BlockRef, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.namenode.recovery.restore import lost_shards
from dfslib.namenode.recovery.restore.lost_shards import GATHER_S, FoundStripe
from dfslib.runtime.logs import event
from dfslib.transfer.block_source import describe_block
from dfslib.tree import records, stripes
from dfslib.tree.fsck.lost_found import FoundBlock, adopt
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.stripes import Stripe

log = logging.getLogger("dfs.checkpoint")

_BATCH: Final = 200


class Finder:
    def __init__(self, context: BlockContext) -> None:
        self._context = context
        self._engine = context.engine
        self._urls = context.urls
        self._wall_ns, self._monotonic = context.clock
        self._stripes: dict[Stripe, FoundStripe] = {}
        self._tried: dict[Stripe, int] = {}
        """How many shards each incomplete stripe had at its last recovery. It is tried again when more are found."""
        self._late: set[BlockId] = set()
        """The waiting blocks that were reported after the hold. Only needed shards among them are kept."""
        self._waiting: dict[BlockId, set[NodeId]] = {}

    def found(self, blocks: Iterable[int], node: NodeId) -> None:
        for block in blocks:
            self._waiting.setdefault(BlockId(block), set()).add(node)

    def screen(self, blocks: Sequence[int], node: NodeId) -> None:
        """Have unknown blocks that are reported after the hold deleted, unless they are shards that files need."""
        self.found(blocks, node)
        self._late.update(map(BlockId, blocks))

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
                plain = [found for found in described if not self._collect_shard(found)]
                self._discard(found for found in plain if found.ref.block in self._late)
                plain = [found for found in plain if found.ref.block not in self._late]
                adopt_all = partial(_adopt_all, plain, self._wall_ns())
                total += await self._engine.transact(partial(change_tree, adopt_all))
                for found in described:
                    del later[found.ref.block]
                for block, nodes in batch:
                    if block in self._late and self._urls(sorted(nodes)):
                        later.pop(block, None)  # if its holder cannot describe it, the next block report lists it
                    if block not in later and block not in self._waiting:
                        self._late.discard(block)
        finally:  # also if a transaction fails: they would not be reported again before they could be deleted
            for block, nodes in later.items():
                self._waiting.setdefault(block, set()).update(nodes)
        total += await self._recover_stripes()
        if total:
            log.warning(event("blocks that the restored metadata lacks are in /lost+found", blocks=total))
        return total

    def _collect_shard(self, found: FoundBlock) -> bool:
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
            is_readable = self._engine.read(partial(lost_shards.is_source_readable, stripe=stripe, urls=self._urls))
            is_due = found.is_decodable or self._monotonic() - found.since_s >= GATHER_S
            is_done = False
            if not self._context.deletions.held and (
                is_readable or not self._engine.read(partial(lost_shards.is_needed, stripe=stripe))
            ):
                self._discard(found.shards.values())
                is_done = True
            elif is_due and not is_readable and self._tried.get(stripe) != len(found.shards):
                total += await self._engine.transact(partial(lost_shards.recover, found=found, now_ns=self._wall_ns()))
                self._tried[stripe] = len(found.shards)
                is_done = self._engine.read(partial(stripes.find_stripe, stripe_id=stripe.id)) is not None
            if is_done:
                del self._stripes[stripe]
                self._tried.pop(stripe, None)
            await asyncio.sleep(0)
        return total

    def _discard(self, found: Iterable[FoundBlock]) -> None:
        """Delete those of the found blocks that the metadata still lacks."""
        for ref in (one.ref for one in found):
            if self._engine.read(partial(records.find_block, block=ref.block)) is None:
                self._context.orders.delete([ref.block], ref.nodes)

    async def _describe(self, block: BlockId, nodes: set[NodeId]) -> FoundBlock | None:
        holders = tuple(sorted(nodes))
        try:
            found = await describe_block(self._context.session, self._urls(holders), block)
        except InputOutput as error:
            log.info(event("unknown block cannot be described yet", block=format_block(block), reason=error))
            return None
        return FoundBlock(BlockRef(block, found.size, found.crc32c, holders), found.origins)


def _adopt_all(found: Sequence[FoundBlock], now_ns: int, txn: Txn) -> int:
    return sum(adopt(txn, one, now_ns) for one in found)
