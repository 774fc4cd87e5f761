"""No datanode is called safe to remove while a block needs it, wherever in its rounds repair is when something happens.

Repair takes a step of one block at a time, datanodes carry out single orders when they like, and after each step what
repair says is compared with a look at all blocks.
"""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.blocks.repair import scanner
from dfslib.namenode.cluster.membership.registry import NodeState
from dfslib.tree import records
from dfslib.tree.copies import wanted_copies
from dfslib.tree.transactions.engine import ReadTxn
from tests.interleaving import chance
from tests.model.test_repair_model import NODES, Cluster

STEPS = 400


class Stepping:
    """A cluster in which one thing happens at a time. `said`: how often a datanode with blocks was safe to remove."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random
        self._ordered: list[tuple[NodeId, BlockId]] = []
        self.said = 0

    async def step(self) -> None:
        cluster = self._cluster
        if self._random.random() < 0.12:
            happen = [self._lose, self._come_back, self._come_back, cluster.drain, cluster.drain, cluster.damage]
            await self._random.choice([*happen, cluster.forget])()
        if self._ordered and self._random.random() < 0.4:
            await self._copy(*self._ordered.pop(self._random.randrange(len(self._ordered))))
        await cluster.tick(61 if self._random.random() < 0.01 else 0.1)
        for node in sorted(cluster.up):
            batch = await cluster.orders.wait(node, 0)
            cluster.disks[node] -= set(batch.delete)
            self._ordered += [(node, BlockId(order.block)) for order in batch.copy]
        cluster.engine.read(self._require_true)

    async def _lose(self) -> None:
        if len(self._cluster.up) > 2:
            self._cluster.lose(self._random.choice(sorted(self._cluster.up)))

    async def _come_back(self) -> None:
        if away := [node for node in NODES if node not in self._cluster.up]:
            node = self._random.choice(away)
            await self._cluster.start(node)
            self._cluster.repair.joined(node)

    async def _copy(self, node: NodeId, block: BlockId) -> None:
        cluster = self._cluster
        if node not in cluster.up:
            return
        if any(block in cluster.disks[source] for source in cluster.up):
            cluster.disks[node].add(block)
            await cluster.repair.outcome(node, [block], [], [])
        else:
            await cluster.repair.outcome(node, [], [block], [])

    def _require_true(self, txn: ReadTxn) -> None:
        cluster = self._cluster
        nodes = cluster.registry.all()
        states = {node.id: cluster.registry.state(node, cluster.now_s) for node in nodes if not node.drained}
        alive = {node for node, state in states.items() if state is NodeState.ALIVE}
        counting = {node for node, state in states.items() if state is not NodeState.DEAD}
        safe = {node.id for node in nodes if node.drained and cluster.repair.held_back(node.id) == 0}
        for block, record in records.scan_blocks(txn):
            for node in safe.intersection(record.nodes):
                self.said += 1
                wanted = wanted_copies(txn, block, cluster.replication)
                needs = f"block {block} on {[one[0] for one in record.nodes]} needs {node[0]}"
                assert alive.intersection(record.nodes), f"{needs}: no other copy can be read"
                if wanted == REPLICATION_ALL:
                    assert alive <= set(record.nodes), f"{needs}: a datanode has no copy"
                else:
                    assert len(counting.intersection(record.nodes)) >= wanted, f"{needs}: it lacks copies"


async def run(random: Random, replication: int, *, is_indexed: bool) -> int:
    """Returns `Stepping.said`."""
    cluster = Cluster(random, replication, is_indexed=is_indexed)
    await cluster.begin(random.randint(2, 8))
    await cluster.settle()
    stepping = Stepping(cluster)
    for _ in range(STEPS):
        await stepping.step()
    return stepping.said


@pytest.fixture(autouse=True)
def one_block_a_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scanner, "_SCAN_S", 0)
    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 1)


@pytest.mark.slow
@pytest.mark.parametrize("is_indexed", [True, False], ids=["by the indexes", "before they are complete"])
@pytest.mark.parametrize("replication", [1, 2, REPLICATION_ALL])
def test_no_datanode_that_is_needed_is_safe_to_remove(replication: int, is_indexed: bool) -> None:
    random = chance()
    said = sum(asyncio.run(run(random, replication, is_indexed=is_indexed)) for _ in range(10))
    assert said, "no datanode that held blocks was ever safe to remove"


def test_a_copy_that_comes_behind_the_count_holds_a_drained_datanode_back() -> None:
    async def late_copy() -> None:
        cluster = Cluster(chance(), 1)
        await cluster.begin(0)
        source, drained = NODES[:2]
        block = await cluster.write_to([source])
        await cluster.set_drained(drained, is_drained=True)
        cluster.up.discard(source)
        await cluster.settle()
        assert cluster.repair.held_back(drained) == 0
        await cluster.repair.outcome(drained, [block], [], [])
        assert cluster.repair.held_back(drained) != 0

    asyncio.run(late_copy())
