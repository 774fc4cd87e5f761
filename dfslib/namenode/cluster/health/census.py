"""Counts the blocks that cannot be read, lack replicas or lack failure domains now.

Repair waits for DFS_DEAD_AFTER before it gives up on a datanode. The census does not: a replica counts only while its
datanode is reachable. It reads the indexes of tree/holders.py: the blocks of each unreachable datanode, the repair
queue and the misplaced blocks. All other blocks have their replicas, so a healthy cluster has nothing to read.

A pass goes through these key ranges in turns, a few milliseconds at a time, so that a large range does not delay what a
small one would show. It starts over if a datanode comes or goes. After other changes another pass follows.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Hashable
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair import shards
from dfslib.namenode.blocks.repair.domains import Groups, by_node, group, is_crowded, only_shrinks
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.health.facts import BlockCounts
from dfslib.namenode.cluster.membership.registry import NodeState, Registry
from dfslib.tree import holders, keys, records, stripes
from dfslib.tree.copies import wanted_copies
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.scan import Scan


class Reach(NamedTuple):
    """A snapshot of which datanodes are known to the cluster, and which of them can be read now.

    `expected` are those that should hold every block of a file with replication `all`, and `domains` groups these by
    failure domain. `fewest` is how many replicas such a block should have however many datanodes are dead.
    """

    known: frozenset[NodeId]
    readable: frozenset[NodeId]
    expected: frozenset[NodeId]
    domains: Groups
    fewest: int

    @classmethod
    def of(cls, registry: Registry, now_s: float) -> Reach:
        nodes = registry.all()
        expected = [one for one in nodes if not one.drained and registry.state(one, now_s) is not NodeState.DEAD]
        return cls(
            frozenset(node.id for node in nodes),
            frozenset(node.id for node in registry.readable(now_s)),
            frozenset(node.id for node in expected),
            group({node.id: node.domain for node in expected if not node.dead}),
            2 if sum(not node.drained for node in nodes) > 1 else 1,
        )

    def replicas(self, nodes: tuple[NodeId, ...], wanted: int) -> tuple[int, int]:
        """Return how many replicas of a block on `nodes` can be read, and how many it should have."""
        readable = self.readable.intersection(nodes)
        return len(readable), max(self.fewest, len(self.expected | readable)) if wanted == REPLICATION_ALL else wanted


class _Pass:
    """One incremental scan that counts the unavailable, under-replicated and misplaced blocks.

    Each block is counted once: under its unreachable holder with the lowest number, or else in the repair queue or the
    misplaced list. Without indexes all blocks are read.
    """

    def __init__(self, context: BlockContext, reach: Reach, txn: ReadTxn, *, is_indexed: bool) -> None:
        self._reach = reach
        self._replication = context.replication
        self._is_indexed = is_indexed
        self._numbers = {node: keys.node_number(node) for node in reach.known}
        away = set(holders.scan_numbers(txn)) - {self._numbers[node] for node in reach.readable}
        indexes = [keys.UNSETTLED, keys.MISPLACED, *map(keys.holdings, sorted(away))]
        self.scan: Final = Scan(indexes if is_indexed else [keys.BLOCKS], context.clock.monotonic_s, in_turns=True)
        self._unavailable = self._lost = self._misplaced = 0
        self._short: Counter[tuple[int, int]] = Counter()
        self._missing_shards: Counter[tuple[int, int]] = Counter()

    @property
    def counts(self) -> BlockCounts:
        short, missing = dict(self._short), dict(self._missing_shards)
        return BlockCounts(self._unavailable, self._lost, short, self.scan.is_finished, self._misplaced, missing)

    def step(self, txn: ReadTxn) -> None:
        for key, _ in self.scan.step(txn):
            self._count(txn, key)

    def _count(self, txn: ReadTxn, key: bytes) -> None:
        block, reach = keys.last_number(key), self._reach
        record = records.find_block(txn, block)
        if record is None or not record.wants_copies:
            return
        away = (
            self._numbers.get(node) or keys.node_number(node) for node in record.nodes if node not in reach.readable
        )
        listed_under = keys.owner(key) if key.startswith(keys.HOLDINGS) else None
        if self._is_indexed and min(away, default=None) != listed_under:
            return
        if record.stripe:
            self._count_shard(txn, block, record)
            return
        if reach.readable.isdisjoint(record.nodes):
            self._unavailable += 1
            self._lost += reach.known.isdisjoint(record.nodes)
            return
        asked = wanted_copies(txn, block, self._replication)
        have, wanted = reach.replicas(record.nodes, asked)
        if have < wanted:
            self._short[have, wanted] += 1
        elif reach.domains and is_crowded(record.nodes, asked, reach.domains):
            self._misplaced += 1

    def _count_shard(self, txn: ReadTxn, block: BlockId, record: BlockRecord) -> None:
        reach, stripe = self._reach, stripes.get_shards(txn, record.stripe)
        if not reach.readable.isdisjoint(record.nodes):
            state = shards.read_shard(txn, block, record)
            self._misplaced += state is not None and shards.is_crowded(state, by_node(reach.expected, reach.domains))
        elif (spare := stripe.count_on(reach.readable) - stripe.stripe.data) >= 0:
            self._missing_shards[spare, len(stripe.records)] += 1
        elif record.live:
            self._unavailable += 1
            self._lost += reach.known.isdisjoint(record.nodes) and not stripe.is_readable_from(reach.known)


def _severity(counts: BlockCounts) -> tuple[int, bool, bool]:
    return counts.unavailable, bool(counts.short or counts.missing_shards), bool(counts.misplaced)


class Census:
    def __init__(self, context: BlockContext, repair: Repair) -> None:
        self._context = context
        self._engine = context.engine
        self._registry = context.registry
        self._replication = context.replication
        self._monotonic = context.clock.monotonic_s
        self._repair = repair
        self._reach: Reach | None = None
        self._is_indexed = False
        self._pass: _Pass | None = None
        """The running pass, if any."""
        self._last: BlockCounts | None = None
        """The result of the last pass with the current set of reachable datanodes."""
        self._began_at: tuple[Hashable, int] = (None, 0)
        """Repair's progress and the last commit when the last pass began."""
        self._next_s = float("-inf")

    def counts(self) -> BlockCounts:
        """Return the numbers of unavailable, under-replicated and misplaced blocks, given the datanodes reachable now.

        If a scan is due, this advances it by a few milliseconds, which completes it in a small or healthy cluster.
        """
        self._step()
        found = self._pass.counts if self._pass is not None else None
        if self._last is None:
            return found or BlockCounts(is_complete=False)
        return found if found is not None and _severity(found) > _severity(self._last) else self._last

    async def run_once(self) -> None:
        """Run a scan of the blocks to its end, if one is due."""
        for rest_s in iter(self._step, None):
            await asyncio.sleep(rest_s)

    def _step(self) -> float | None:
        """Advance the scan by one step. Return the pause after it, or None if there is nothing more to do."""
        began_s = self._monotonic()
        reach = Reach.of(self._registry, began_s)
        is_indexed = self._engine.read(partial(self._can_use_indexes, reach))
        if (reach, is_indexed) != (self._reach, self._is_indexed):
            self._reach, self._is_indexed, self._pass, self._last = reach, is_indexed, None, None
        if self._pass is None:
            now_at = (self._repair.progress, self._engine.history.head.number)
            if not self._is_due(now_at, began_s):
                return None
            self._pass = self._engine.read(partial(_Pass, self._context, reach, is_indexed=is_indexed))
            self._began_at = now_at
        self._engine.read(self._pass.step)
        rest_s = self._pass.scan.rest_s()
        if not (counts := self._pass.counts).is_complete:
            return rest_s
        self._next_s = self._monotonic() + self._pass.scan.pause_s
        self._pass, self._last = None, counts
        return None

    def _is_due(self, now_at: tuple[Hashable, int], now_s: float) -> bool:
        """Return whether to start a new scan.

        While all is well, commits alone do not trigger one: repair notices those that leave a block under-replicated.
        """
        if self._last is None or self._reach is None:
            return True
        is_well = self._last == BlockCounts() and self._reach.expected <= self._reach.readable
        has_changed = now_at[0] != self._began_at[0] if is_well else now_at != self._began_at
        return has_changed and now_s >= self._next_s

    def _can_use_indexes(self, reach: Reach, txn: ReadTxn) -> bool:
        """Return whether the repair indexes are current, so that the census need not read all blocks.

        They are not until repair/survey.py has queued the blocks that are affected by a new default replication, by new
        failure domains or, under `all`, by a new datanode.
        """
        index = holders.find_index(txn)
        if index is None or not index.is_kept or index.replication != self._replication:
            return False
        if reach.domains and (index.after is not None or not only_shrinks(index.domains, reach.domains)):
            return False
        if self._replication != REPLICATION_ALL:
            return True
        return index.after is None and {one.id for one in self._registry.all() if not one.drained} <= set(index.nodes)
