"""The garbage collector: frees removed directory trees, and deletes blocks that no file uses.

A block's record is deleted first and its replicas afterwards. A crash in between leaves replicas that the next block
report shows to be unknown.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container, Sequence
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import BlockId, InodeId, NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.reclaiming import Reclaimable, ReclaimPolicy
from dfslib.namenode.operations.once import KEEP_S, expire
from dfslib.runtime.logs import event
from dfslib.runtime.stamps import Stamps
from dfslib.tree import holders, keys, records, stripes
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.unlink import closed_orphans, free_orphans, reap

log = logging.getLogger("dfs.garbage")

_BATCH: Final = 1000
"""Blocks or stored results per transaction: a few milliseconds of the writer's time."""
_INODES: Final = 100
"""Inodes per transaction. One that a snapshot has takes about 0.2 ms."""
_BATCHES_AT_ONCE: Final = 10


class Garbage(NamedTuple):
    block: BlockId
    nodes: tuple[NodeId, ...]


class GarbageCollector:
    def __init__(
        self, context: BlockContext, stamps: Stamps, policy: ReclaimPolicy, is_open: Container[InodeId]
    ) -> None:
        """Set up the garbage collector. Files in `is_open` are kept even after they are unlinked.

        The context's engine must save history, because freeing a tree removes what snapshots may show.
        """
        self._context = context
        self._engine = context.engine
        self._stamps = stamps
        self._policy = policy
        self._is_open = is_open
        self._seen: dict[BlockId, tuple[float, int]] = {}
        """The monotonic time and the commit at which this process first saw that a block is garbage."""

    async def run_once(self) -> int:
        """Collect all garbage that is due, and return the number of blocks deleted."""
        reclaimable = self._policy.assess()
        while await self.free_deleted():
            pass
        horizon = self._stamps.older_than(KEEP_S)
        while await self._engine.transact(lambda txn: expire(txn, _BATCH, horizon)):
            pass
        if self._context.deletions.held:
            return 0
        ripe = await asyncio.to_thread(self._engine.read, partial(self._find_deletable, reclaimable))
        total = 0
        for start in range(0, len(ripe), _BATCH):
            batch = ripe[start : start + _BATCH]
            collected = await self._engine.transact(partial(self._collect, batch))
            for block, nodes in collected:
                self._context.orders.delete([block], nodes)
            total += len(collected)
        if total:
            log.info(event("garbage collected", blocks=total))
        return total

    async def free_deleted(self) -> bool:
        """Free, or seal as versions, a bounded number of deleted files. Return whether more may be left."""
        for _ in range(_BATCHES_AT_ONCE):
            reaped = 0
            if self._engine.read(lambda txn: any(records.scan_state(txn, keys.DETACHED))):
                reaped = await self._engine.transact(lambda txn: reap(txn, _INODES, self._context.clock.wall_ns()))
            if not (await self._free_orphans() or reaped):
                return False
        return True

    async def _free_orphans(self) -> int:
        """Free a batch of unlinked files that are closed, and return their number.

        The unlink must be durable first: until then a mount still sees the name and may open the file.
        """
        seen = set(self._engine.read(lambda txn: closed_orphans(txn, _INODES, self._is_open)))
        return await self._engine.transact(lambda txn: free_orphans(txn, _INODES, self._is_open, seen)) if seen else 0

    def _find_deletable(self, reclaimable: Reclaimable, txn: ReadTxn) -> list[BlockId]:
        """Return the garbage blocks that may be deleted now."""
        now = now_s, _ = self._context.clock.monotonic_s(), txn.number
        blocks = (BlockId(number) for number, _ in records.scan_state(txn, keys.GARBAGE))
        self._seen = {block: self._seen.get(block, now) for block in blocks}
        needed, is_urgent, unused_by_s, archived = reclaimable
        delay_s = self._policy.delay_s
        return [
            block
            for block, (seen_s, commit) in self._seen.items()
            if block not in needed
            and (now_s - seen_s >= delay_s or (is_urgent and seen_s <= unused_by_s and commit <= archived))
        ]

    def _collect(self, blocks: Sequence[BlockId], txn: Txn) -> list[Garbage]:
        """Delete the records of those of `blocks` that are still garbage, and return them."""
        collected: list[Garbage] = []
        for block in blocks:
            record = records.find_block(txn, block)
            if record is None or record.live or block in self._context.in_flight:
                continue
            if record.stripe:
                collected += [Garbage(shard, its.nodes) for shard, its in stripes.collect_shard(txn, block, record)]
            else:
                holders.delete_block(txn, block, record)
                collected.append(Garbage(block, record.nodes))
        return collected
