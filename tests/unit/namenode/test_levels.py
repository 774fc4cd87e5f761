"""Properties of rebalancing, on random clusters whose moves take effect at once."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from random import Random
from unittest.mock import patch

from hypothesis import given, settings
from hypothesis import strategies as st

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.repair.levels import TOLERANCE, Levels
from dfslib.namenode.blocks.repair.planner import BlockState, Drop, Member, make_plan
from dfslib.namenode.blocks.repair.selection import Selection
from dfslib.namenode.blocks.repair.throttle import Throttle
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import holders
from dfslib.tree.records import BlockRecord
from tests.fixtures.blocks import block_context
from tests.fixtures.memory_engine import MemoryEngine

BLOCK_MAX = 100
SEEDS = st.integers(0, 2**32)
SOME = settings(max_examples=15, deadline=None)


@dataclass
class Node:
    domain: str
    filesystem: str
    used: int = 0


class Cluster:
    """`space`: what each file system has for blocks. `hides_sharing`: datanodes report no file system, as on ZFS."""

    def __init__(self, nodes, space, wanted, *, hides_sharing=False):
        self.nodes, self.space, self.wanted, self.hides_sharing = nodes, space, wanted, hides_sharing
        self.blocks = {}

    def free(self, node):
        filesystem = self.nodes[node].filesystem
        return self.space[filesystem] - sum(one.used for one in self.nodes.values() if one.filesystem == filesystem)

    def levels(self):
        return [1 - self.free(name) / self.space[node.filesystem] for name, node in self.nodes.items()]

    def members(self):
        return {
            name: Member(
                name, node.domain, self.free(name), readable=True, writable=self.free(name) > 0, counts=True,
                used=node.used, filesystem="" if self.hides_sharing else node.filesystem,
            )
            for name, node in self.nodes.items()
        }  # fmt: skip

    def fill(self, random, count):
        """Write blocks with a random bias; the last datanode stays empty."""
        weights = {name: random.random() ** 2 + 0.01 for name in list(self.nodes)[:-1]}
        for block in range(1, count + 1):
            size = random.randint(1, BLOCK_MAX)
            roomy = [name for name in weights if self.free(name) > 3 * size]
            roomy.sort(key=lambda name: random.expovariate(weights[name]))
            if len(roomy) >= max(1, self.wanted):
                self.blocks[BlockId(block)] = BlockRecord(size, 0, size, tuple(roomy[: max(1, self.wanted)]))
                for name in self.blocks[block].nodes:
                    self.nodes[name].used += size

    def spread(self, nodes):
        return len({self.nodes[name].domain for name in nodes})

    async def balance(self):
        """Return the bytes moved until no move is left."""
        engine = MemoryEngine(EXECUTOR)
        selection = Selection(block_context(engine))
        changed, moved = list(self.blocks), 0
        wanted = patch("dfslib.namenode.blocks.repair.selection.wanted_copies", lambda *_: self.wanted)
        wanted.start()
        try:
            for _ in range(200):
                await engine.transact(lambda txn, ids=changed: [holders.put_block(txn, b, self.blocks[b]) for b in ids])
                levels = Levels(self.members())
                if levels.is_balanced:
                    return moved
                moves = await selection.select(levels, set(), 3000, is_strict=True)
                moves = moves or await selection.select(levels, set(), 3000, is_strict=False)
                if not moves and not changed:
                    return moved
                if not moves:
                    selection.retry()
                for move in moves:
                    self.carry_out(move)
                changed, moved = [move.block for move in moves], moved + sum(move.size for move in moves)
            raise AssertionError("blocks keep moving")
        finally:
            wanted.stop()
            engine.close()

    def carry_out(self, move):
        """Copy the block, and drop what repair's planner wants to drop."""
        record = self.blocks[move.block]
        assert move.target not in record.nodes
        state = BlockState(move.block, move.size, (*record.nodes, move.target), self.wanted, source=move.source)
        members = {name: member._replace(writable=False) for name, member in self.members().items()}
        assert make_plan([state], members).drops == [Drop(move.block, move.source)]
        after = tuple(node for node in state.holders if node != move.source)
        assert self.spread(after) >= self.spread(record.nodes)
        self.blocks[move.block] = BlockRecord(move.size, 0, move.size, after)
        self.nodes[move.source].used -= move.size
        self.nodes[move.target].used += move.size

    def necessary(self):
        """Return a lower bound on the bytes that bring all disks within the tolerance, by trying every band."""
        disks = [(node.used, self.space[node.filesystem]) for node in self.nodes.values()]
        return min(
            max(
                sum(max(0, used - (step / 2000 + TOLERANCE) * size) for used, size in disks),
                sum(max(0, step / 2000 * size - used) for used, size in disks),
            )
            for step in range(2000)
        )


def separate(sizes, wanted):
    nodes = {NodeId(f"n{number}"): Node(f"d{number}", f"f{number}") for number in range(len(sizes))}
    return Cluster(nodes, {f"f{number}": size for number, size in enumerate(sizes)}, wanted)


@SOME
@given(SEEDS, st.integers(1, 3), st.integers(1, 4))
def test_disks_end_within_the_tolerance_with_little_more_than_the_necessary_bytes(seed, wanted, spare):
    random = Random(seed)
    sizes = [random.randint(15_000, 30_000) if wanted == 1 else 20_000 for _ in range(wanted + spare)]
    cluster = separate(sizes, wanted)
    cluster.fill(random, 300)
    necessary = cluster.necessary()
    moved = asyncio.run(cluster.balance())
    assert max(cluster.levels()) - min(cluster.levels()) <= TOLERANCE + 1e-9
    assert moved <= max(1.2 * necessary, necessary + len(sizes) * BLOCK_MAX)


@SOME
@given(SEEDS, st.integers(2, 3), st.integers(1, 4))
def test_uneven_disks_with_several_replicas_move_little_more_than_the_necessary_bytes(seed, wanted, spare):
    """The disks may stay unbalanced: a large one cannot hold two replicas of a block."""
    random = Random(seed)
    sizes = [random.randint(10_000, 40_000) for _ in range(wanted + spare)]
    cluster = separate(sizes, wanted)
    cluster.fill(random, 300)
    necessary = cluster.necessary()
    assert asyncio.run(cluster.balance()) <= max(1.2 * necessary, necessary + len(sizes) * BLOCK_MAX)


@SOME
@given(SEEDS, st.integers(1, 3), st.booleans())
def test_any_cluster_comes_to_rest_and_keeps_its_domains(seed, wanted, hides_sharing):
    random = Random(seed)
    nodes = {NodeId(f"n{number}"): Node(random.choice("xyz"), random.choice("abcde")) for number in range(6)}
    space = {name: random.choice((1000, 8000, 30_000)) for name in "abcde"}
    cluster = Cluster(nodes, space, wanted, hides_sharing=hides_sharing)
    cluster.fill(random, 200)
    asyncio.run(cluster.balance())
    assert asyncio.run(cluster.balance()) == 0


def test_datanodes_on_one_file_system_exchange_nothing():
    cluster = Cluster({NodeId(name): Node(name, "same") for name in "abc"}, {"same": 6000}, 1)
    cluster.fill(Random(1), 100)
    assert asyncio.run(cluster.balance()) == 0


def test_blocks_that_belong_on_every_datanode_stay():
    cluster = separate([6000, 6000], REPLICATION_ALL)
    cluster.fill(Random(1), 100)
    assert asyncio.run(cluster.balance()) == 0


def test_a_domain_is_evened_out_although_a_smaller_one_must_stay_full():
    nodes = {NodeId(name): Node(domain, name) for name, domain in zip("abc", "xyy", strict=True)}
    cluster = Cluster(nodes, {"a": 10_000, "b": 40_000, "c": 40_000}, 2)
    cluster.fill(Random(1), 190)
    asyncio.run(cluster.balance())
    small, old, new = cluster.levels()
    assert small > 0.8
    assert 0 < old - new <= TOLERANCE


def spent_in_a_minute(client_bytes_per_s):
    throttle, spent = Throttle(1000), 0
    for tick in range(600):
        throttle.observe(spent + client_bytes_per_s * tick // 10, tick / 10)
        while throttle.is_open:
            throttle.spend(300)
            spent += 300
    return spent


def test_the_rate_is_limited_and_clients_come_first():
    assert 58_000 <= spent_in_a_minute(0) <= 60_300
    assert 23_000 <= spent_in_a_minute(600) <= 26_000
    assert 7_000 <= spent_in_a_minute(50_000) <= 10_000
