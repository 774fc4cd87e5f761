"""Turns blocks that datanodes report and the restored metadata lacks into files in /lost+found.

Bytes that were only moved from a block that is gone return to their files instead (moved_blocks.py).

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
from dfslib.model import BlockId, BlockRef, NodeId, Origin, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.recovery.restore import lost_shards
from dfslib.namenode.recovery.restore.lost_shards import GATHER_S, FoundStripe
from dfslib.namenode.recovery.restore.moved_blocks import recover_blocks
from dfslib.runtime.logs import event
from dfslib.transfer.block_source import describe_block
from dfslib.tree import records, stripes
from dfslib.tree.fsck.lost_found import FoundBlock
from dfslib.wire.moves import find_moves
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
        """The waiting blocks that were reported after the hold. Only those that files need are kept."""
        self._waiting: dict[BlockId, set[NodeId]] = {}

    def found(self, blocks: Iterable[int], node: NodeId) -> None:
        for block in blocks:
            self._waiting.setdefault(BlockId(block), set()).add(node)

    def screen(self, blocks: Sequence[int], node: NodeId) -> None:
        """Have unknown blocks that are reported after the hold deleted, unless files need them."""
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
                total += await self._recover_plain(plain)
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

    async def _recover_plain(self, blocks: Sequence[FoundBlock]) -> int:
        """Recover blocks that are no shards. One that replaces others may change many files, so it commits alone."""
        total, others = 0, []
        for found in blocks:
            if lost := await self._lost_sources(found.ref.block, found.origins):
                total += await self._engine.transact(partial(recover_blocks, [found], lost, self._wall_ns()))
            elif found.ref.block in self._late:
                self._discard([found])
            else:
                others.append(found)
        return total + await self._engine.transact(partial(recover_blocks, others, (), self._wall_ns()))

    async def _lost_sources(self, block: BlockId, origins: Sequence[Origin]) -> set[BlockId]:
        """Return the blocks in use from which bytes were moved into this one, and which no datanode has now.

        The others stay in use, because the new block may be left from a move that failed its verification.
        """
        lost = set()
        for source in sorted({move.source for move in find_moves(block, origins)}):
            record = self._engine.read(partial(records.find_block, block=source))
            if record is not None and record.live and not record.deferred:
                try:
                    await describe_block(self._context.session, self._urls(record.nodes), source)
                except InputOutput:
                    lost.add(source)
        return lost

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
            is_done, is_held = False, self._context.deletions.held
            is_new = is_due and not is_readable and self._tried.get(stripe) != len(found.shards)
            origins = next(iter(found.shards.values())).origins
            lost = await self._lost_sources(stripe.source, origins) if is_new or not is_held else set()
            if not is_held and (
                is_readable or not (bool(lost) or self._engine.read(partial(lost_shards.is_needed, stripe=stripe)))
            ):
                self._discard(found.shards.values())
                is_done = True
            elif is_new:
                recover = partial(lost_shards.recover, found=found, lost=lost, now_ns=self._wall_ns())
                total += await self._engine.transact(recover)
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
