"""The census, which reads indexes in steps, agrees with a count over all blocks."""

from __future__ import annotations

import itertools
from collections import Counter
from functools import partial

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.health import census as module
from dfslib.namenode.cluster.health.census import Census
from dfslib.namenode.cluster.health.facts import BlockCounts
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.tree import holders, records
from dfslib.tree.records import BlockRecord, IndexRecord
from dfslib.tree.transactions.scan import Scan, StepLimits
from dfslib.wire.messages import JoinRequest
from tests.fixtures.blocks import block_context
from tests.interleaving import chance, memory_engine, run

NODES = [NodeId(letter * 32) for letter in "abcde"]
WANTED = 3


async def counting(monkeypatch, placed, known, *, is_indexed=True):
    """Return a census of blocks on these datanodes, its registry, and a list of the blocks that it has read."""
    engine, registry, read = memory_engine(), Registry(1e9, 1e9), []
    for node in known:
        request = JoinRequest(node, "", 1, 1, "", "", 1 << 30, 0, 1 << 30, 0)
        registry.report(registry.join(request, f"http://{node}:1", 0.0, 0), 0.0, first=True, last=True)

    def enter(txn):
        for number, nodes in enumerate(placed, 1):
            holders.put_block(txn, BlockId(number), record := BlockRecord(10, 0, 1, nodes))
            if len(nodes) == WANTED and number % 10:
                holders.settled(txn, BlockId(number), record)
        records.put_index(txn, IndexRecord(engine.run, is_indexed, WANTED, tuple(NODES), None))

    await engine.transact(enter)
    monkeypatch.setattr(module, "wanted_copies", lambda txn, block, default: read.append(block) or default)
    monkeypatch.setattr(module, "Scan", partial(Scan, limits=StepLimits(rest=0)))
    context = block_context(engine, registry, partial(next, itertools.count(0, 1e-4)), replication=WANTED)
    return Census(context, Repair(context)), registry, read


def test_the_counts_are_those_of_a_full_scan(monkeypatch):
    async def trial(random):
        placed = [tuple(random.sample(NODES, random.choice((0, 1, 2, 3, 3, 3, 4)))) for _ in range(120)]
        known = random.sample(NODES, random.choice((4, 5)))
        census, registry, _ = await counting(monkeypatch, placed, known, is_indexed=random.random() < 0.8)
        for _ in range(3):
            up = set(random.sample(known, random.randrange(len(known) + 1)))
            for node in known:
                registry.get(node).lost = node not in up
            have = [len(up.intersection(nodes)) for nodes in placed]
            short = Counter((count, WANTED) for count in have if 0 < count < WANTED)
            expected = BlockCounts(have.count(0), sum(set(known).isdisjoint(nodes) for nodes in placed), dict(short))
            early = census.counts()
            assert early == expected if early.is_complete else early.unavailable <= expected.unavailable
            await census.run_once()
            assert census.counts() == expected

    random = chance()
    for _ in range(20):
        run(trial(random))


def test_a_healthy_cluster_reads_nothing_and_an_outage_counts_in_steps(monkeypatch):
    async def story():
        census, registry, read = await counting(monkeypatch, [tuple(NODES[:3])] * 1000, NODES)
        await census.run_once()
        assert len(read) == 100, "only the unsettled blocks"
        read.clear()
        await census.run_once()
        assert (census.counts(), read) == (BlockCounts(), [])
        for node in NODES[:3]:
            registry.get(node).lost = True
        first = next(counts for counts in iter(census.counts, None) if counts.unavailable or counts.is_complete)
        assert (first.is_complete, 0 < first.unavailable < 100) == (False, True)

    run(story())


def test_blocks_count_as_misplaced_from_the_moment_that_domains_change(monkeypatch):
    async def story():
        census, registry, _ = await counting(monkeypatch, [tuple(NODES[:3])] * 99, NODES)
        await census.run_once()
        assert census.counts() == BlockCounts()
        for node in NODES[:2]:
            registry.get(node).named_domain = "rack"
        assert census.counts() != BlockCounts()
        await census.run_once()
        assert census.counts() == BlockCounts(misplaced=99)

    run(story())
