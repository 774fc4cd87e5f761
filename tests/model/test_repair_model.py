"""Repair by the indexes, against a look at all blocks: whatever happens to datanodes, in the end each block has the
copies that its files ask for, as far as there are datanodes, and nothing is left to be looked at."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dfslib.errors import NoSpace
from dfslib.model import REPLICATION_ALL, ROOT, BlockId, BlockRef, Extent, FileType, NodeId
from dfslib.namenode.blocks.repair import scanner
from dfslib.namenode.blocks.repair.findings import settle
from dfslib.namenode.blocks.repair.planner import Drop
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.registry import NodeState, Registry
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import content, extents, holders, keys, records
from dfslib.tree.copies import wanted_copies
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.fsck.check import check
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.xattr import set_xattr
from dfslib.wire.messages import HeartbeatRequest, JoinRequest
from tests.fixtures.blocks import block_context
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance

NODES = [NodeId(letter * 32) for letter in "abcdef"]
SIZE = 100


class Cluster:
    """Datanodes that do what they are told, on a clock of their own."""

    def __init__(self, random: Random, replication: int, *, is_indexed: bool = True) -> None:
        self.random = random
        self.replication = replication
        self.now_s = 0.0
        self.ids = itertools.count(1)
        self.engine, self.registry, self.orders = MemoryEngine(EXECUTOR), Registry(5, 60), Orders()
        self.up: set[NodeId] = set()
        self.disks: dict[NodeId, set[BlockId]] = {node: set() for node in NODES}
        context = block_context(
            self.engine, self.registry, lambda: self.now_s, orders=self.orders, replication=replication
        )
        self.repair = repair = Repair(context)
        unindexed = SimpleNamespace(changed=repair.changed, domains=repair.domains, scanner=SimpleNamespace())
        self.survey = Survey(context, repair if is_indexed else unindexed)
        self.surplus = repair.scanner.surplus.waiting
        self.domains: dict[NodeId, str] = {}
        self.full: set[NodeId] = set()

    async def run_repair(self) -> None:
        """One round; every surplus replica counts as proved."""
        await self.repair.run_once()
        if proved := list(self.surplus.values()):
            self.surplus.clear()
            alive = frozenset(node.id for node in self.registry.alive(self.now_s))
            for drop in await self.engine.transact(lambda txn: settle(proved, alive, txn)):
                self.orders.delete([drop.block], [drop.node])

    async def begin(self, files: int = 12) -> None:
        await self.engine.transact(lambda txn: make_root(txn, 1))
        for node in NODES[:4]:
            await self.start(node)
        for _ in range(files):
            await self.write()

    async def start(self, node: NodeId) -> None:
        """It joins, and reports what it has."""
        request = JoinRequest(node, "", 1, 1, "", "", 1 << 30, 0, 1 << 30, 0, domain=self.domains.get(node, ""))
        datanode = self.registry.join(request, f"http://{node}:1", self.now_s, 0)
        self.up.add(node)
        record, held = datanode.record(), self.disks[node]

        def enter(txn: Txn) -> None:
            records.put_node(txn, record)
            for block, known in list(records.scan_blocks(txn)):
                if (block in held) != (node in known.nodes):
                    nodes = (*known.nodes, node) if block in held else tuple(n for n in known.nodes if n != node)
                    holders.put_block(txn, block, replace(known, nodes=nodes))

        await self.engine.transact(enter)
        self.registry.report(datanode, self.now_s, first=True, last=True)
        self.repair.changed()

    async def write(self) -> None:
        """A file, with fewer copies than it asks for, now and then; none while no datanode takes any."""
        alive = [node.id for node in self.registry.alive(self.now_s)]
        if not alive:
            return
        asked = self.random.choice([None, None, 1, 3])
        wanted = asked or (len(alive) if self.replication == REPLICATION_ALL else self.replication)
        nodes = self.random.sample(alive, max(1, min(len(alive), wanted) - self.random.choice([0, 0, 0, 1])))
        await self.write_to(nodes, asked)

    async def write_to(self, nodes: list[NodeId], asked: int | None = None) -> BlockId:
        """A file of one block. `asked`: so many copies, whatever the cluster's number is."""
        block, name = BlockId(next(self.ids)), b"%d" % next(self.ids)

        def enter(txn: Txn) -> None:
            ino = create(txn, ROOT, name, NewInode(type=FileType.FILE, mode=0o644, replication=asked), 1).ino
            extents.add_block(txn, BlockRef(block, SIZE, 0, tuple(nodes)))
            content.replace_content(txn, ino, SIZE, [Extent(0, SIZE, block)], 1)

        await self.engine.transact(enter)
        for node in nodes:
            self.disks[node].add(block)
        return block

    def lose(self, node: NodeId) -> None:
        """It is suspect at once."""
        self.up.discard(node)
        assert self.registry.lost(node, self.registry.joined(node, "").beat)

    async def drain(self) -> None:
        await self.set_drained(self.random.choice(self.registry.all()).id, is_drained=self.random.random() < 0.6)

    async def set_drained(self, node_id: NodeId, *, is_drained: bool) -> None:
        node = self.registry.drain(node_id, is_drained)
        await self.engine.transact(lambda txn: holders.drain_node(txn, node.record()))
        self.repair.changed()

    async def forget(self) -> None:
        for node in self.registry.all():
            if self.registry.state(node, self.now_s) is NodeState.DEAD:
                self.registry.forget(node.id)
                await self.engine.transact(lambda txn, node=node: holders.delete_node(txn, node.id))  # type: ignore[misc]
                self.repair.changed()

    async def ask_for_copies(self) -> None:
        names = self.engine.read(lambda txn: [dentry.ino for _, _, dentry in records.scan_all_dentries(txn)])
        ino, value = self.random.choice(names), self.random.choice([b"1", b"2", b"3", b"all"])
        await self.engine.transact(lambda txn: set_xattr(txn, ino, b"user.dfs.replication", value, 1))

    async def damage(self) -> None:
        node = self.random.choice(sorted(self.up))
        if held := sorted(self.disks[node]):
            block = self.random.choice(held)
            self.disks[node].discard(block)
            await self.repair.outcome(node, [], [], [block])

    async def happen(self) -> None:
        """Three datanodes stay, so that nothing is lost for good."""
        choice = self.random.random()
        if choice < 0.25 and len(self.up) > 3:
            self.up.discard(self.random.choice(sorted(self.up)))
        elif choice < 0.5:
            if away := [node for node in NODES if node not in self.up]:
                await self.start(self.random.choice(away))
        else:
            await self.random.choice([self.write, self.drain, self.forget, self.ask_for_copies, self.damage])()

    async def tick(self, seconds: float) -> None:
        """Datanodes are heard of, and repair goes on."""
        self.now_s += seconds
        for node in sorted(self.up):
            free = 0 if node in self.full else 1 << 30
            self.registry.heartbeat(HeartbeatRequest(node, 1 << 30, 0, free, 0), self.now_s, 0)
        await self.survey.run_once()
        await self.run_repair()

    async def pass_on(self, seconds: float) -> None:
        """As `tick`, and datanodes have done what they were told."""
        await self.tick(seconds)
        for node in sorted(self.up):
            batch = await self.orders.wait(node, 0)
            self.disks[node] -= set(batch.delete)
            copied = [BlockId(order.block) for order in batch.copy]
            failed = {block for block in copied if self.random.random() < 0.1}
            self.disks[node].update(block for block in copied if block not in failed)
            await self.repair.outcome(node, [block for block in copied if block not in failed], sorted(failed), [])

    async def settle(self) -> None:
        """Until nothing is to be done: those that are away are dead by then."""
        self.now_s += 61
        for _ in range(200):
            await self.pass_on(1)
            if not self.repair.is_repairing and not self.repair.progress.waiting:
                return
        raise AssertionError("repair does not come to its end")

    def require_repaired(self) -> None:
        assert self.engine.read(lambda txn: list(check(txn))) == []
        nodes = self.registry.all()
        alive = {node.id for node in self.registry.alive(self.now_s)}
        short, held_back = 0, dict.fromkeys([node.id for node in nodes], 0)
        for block, record in self.engine.read(lambda txn: list(records.scan_blocks(txn))):
            wanted = self.engine.read(lambda txn, block=block: wanted_copies(txn, block, self.replication))  # type: ignore[misc]
            have, possible = alive.intersection(record.nodes), len(alive)
            if wanted != REPLICATION_ALL:
                possible = min(wanted, possible)
            if self.up.intersection(record.nodes):  # else it is lost, unless one comes back that has it
                assert len(have) == possible, f"{len(have)} copies of block {block}, wanted {wanted}"
            is_short = len(have) < (possible if wanted == REPLICATION_ALL else wanted)
            short += is_short
            if is_short or not have:  # where all are drained, each has some of the only copies
                for node in record.nodes:
                    held_back[node] = held_back.get(node, 0) + 1
        assert self.repair.progress.short == short
        assert {node.id: self.repair.held_back(node.id) for node in nodes} == {n.id: held_back[n.id] for n in nodes}


@pytest.mark.parametrize("is_indexed", [True, False], ids=["by the indexes", "before they are complete"])
@pytest.mark.parametrize("replication", [1, 2, REPLICATION_ALL])
def test_in_the_end_all_have_their_copies(replication: int, is_indexed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        for _ in range(4):
            cluster = Cluster(random, replication, is_indexed=is_indexed)
            await cluster.begin()
            for _ in range(8):
                for _ in range(random.randint(1, 5)):
                    await cluster.happen()
                    await cluster.pass_on(random.choice([0.5, 3, 30, 70]))
                await cluster.settle()
                cluster.require_repaired()

    monkeypatch.setattr(scanner, "WAITING_MAX", 3)
    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 2)
    random = chance()
    asyncio.run(run())


def test_in_the_end_replicas_are_spread_over_the_domains(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        for _ in range(4):
            cluster = Cluster(random, 2)
            cluster.domains = {node: random.choice("xyz") for node in NODES}
            await cluster.begin()
            for _ in range(5):
                cluster.full = set(random.sample(NODES, 2))
                for _ in range(random.randint(1, 5)):
                    await cluster.happen()
                    await cluster.pass_on(random.choice([0.5, 3, 30, 70]))
                cluster.full.clear()
                for _ in range(3):
                    await cluster.settle()
                    while cluster.repair.progress.running:
                        await cluster.pass_on(1)
                await cluster.settle()
                cluster.require_repaired()
                domains = cluster.repair.domains()
                for _, record in cluster.engine.read(lambda txn: list(records.scan_blocks(txn))):
                    placed = [domains[node] for node in record.nodes if node in domains]
                    assert len(set(placed)) == min(len(placed), len(set(domains.values())))
                assert not cluster.repair.progress.misplaced

    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 2)
    random = chance()
    asyncio.run(run())


async def with_misplaced_blocks(count: int) -> Cluster:
    """Return a cluster whose blocks are all in one domain, because the other is full."""
    cluster = Cluster(chance(), 2)
    cluster.domains, cluster.full = dict(zip(NODES, "xxxyyy", strict=True)), {NODES[3]}
    await cluster.begin(0)
    for _ in range(count):
        await cluster.write_to(NODES[:2])
    await cluster.settle()
    await cluster.pass_on(1)
    assert cluster.repair.progress.misplaced == count
    return cluster


def test_misplaced_blocks_do_not_delay_the_search_for_missing_replicas(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        cluster = await with_misplaced_blocks(40)
        monkeypatch.setattr(scanner, "_SCAN_S", 0)
        monkeypatch.setattr(scanner, "_STEP_BLOCKS", 1)
        cluster.repair.changed()
        await cluster.pass_on(1)
        block = await cluster.write_to(NODES[:1])
        cluster.repair.changed()
        for _ in range(8):
            await cluster.pass_on(1)
        assert sum(block in disk for disk in cluster.disks.values()) == 2
        assert not cluster.repair.is_repairing

    asyncio.run(run())


def test_a_rolling_update_does_not_wait_for_replicas_that_only_add_a_domain() -> None:
    async def run() -> None:
        cluster = await with_misplaced_blocks(5)
        cluster.full.clear()
        for _ in range(3):
            await cluster.tick(1)
        assert (cluster.repair.progress.running, cluster.repair.is_repairing) == (5, False)
        await cluster.write_to(NODES[:1])
        cluster.repair.changed()
        for _ in range(3):
            await cluster.tick(1)
        assert (cluster.repair.progress.running, cluster.repair.is_repairing) == (6, True)

    asyncio.run(run())


def test_what_a_dead_datanode_held_is_not_looked_at_again() -> None:
    """It costs what it had: afterwards no block names it but those that it alone had, and nothing else is marked."""

    async def run() -> None:
        cluster = Cluster(chance(), 2)
        await cluster.begin()
        await cluster.settle()
        dead = sorted(cluster.up)[0]
        cluster.up.discard(dead)
        await cluster.settle()
        cluster.require_repaired()
        held = cluster.engine.read(lambda txn: set(holders.scan_held(txn, dead)))
        marked = cluster.engine.read(lambda txn: {keys.last_number(key) for key, _ in scan(txn)})
        known = cluster.engine.read(lambda txn: dict(records.scan_blocks(txn)))
        lost = {block for block, record in known.items() if record.nodes == (dead,)}
        assert held == lost
        assert marked <= lost

    def scan(txn: ReadTxn) -> Iterator[tuple[bytes, bytes]]:
        return iter(txn.scan(keys.UNSETTLED, prefix_end(keys.UNSETTLED)))

    asyncio.run(run())


def test_a_forgotten_holder_is_struck_when_a_suspect_one_is_back() -> None:
    async def run() -> None:
        cluster = Cluster(chance(), 2)
        await cluster.begin(0)
        await cluster.settle()
        staying, suspect, forgotten = NODES[0], NODES[1], NODES[-1]
        block = await cluster.write_to([staying, suspect, forgotten])
        cluster.lose(suspect)
        for _ in range(5):
            await cluster.pass_on(1)
        await cluster.start(suspect)
        await cluster.settle()
        assert cluster.engine.read(lambda txn: records.used_block(txn, block)).nodes == (staying, suspect)

    asyncio.run(run())


@pytest.mark.parametrize("steps", range(4))
def test_a_drained_datanode_is_needed_whose_successor_goes_during_a_round(
    steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        cluster = Cluster(chance(), 1)
        await cluster.begin(0)
        drained, successor, other, bystander = NODES[:4]
        await cluster.set_drained(drained, is_drained=True)
        for node in (successor, other, other, other):
            await cluster.write_to([drained, node])
        await cluster.settle()
        assert cluster.repair.held_back(drained) == 0
        cluster.lose(bystander)  # that begins a round
        for _ in range(steps):
            await cluster.pass_on(0.1)
        cluster.lose(successor)
        for _ in range(20):
            await cluster.pass_on(0.1)
        assert cluster.repair.held_back(drained) == 1

    monkeypatch.setattr(scanner, "_SCAN_S", 0)
    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 1)
    asyncio.run(run())


def test_a_drained_datanode_is_needed_whose_successor_goes_behind_its_copy() -> None:
    async def run() -> None:
        cluster = Cluster(chance(), 1)
        await cluster.begin(0)
        await cluster.settle()
        drained, successor = NODES[:2]
        block = await cluster.write_to([drained])
        await cluster.set_drained(drained, is_drained=True)
        await cluster.repair.outcome(successor, [block], [], [])
        cluster.lose(successor)
        for _ in range(3):
            cluster.repair.changed()
            await cluster.pass_on(1)
            assert cluster.repair.held_back(drained) != 0
            await cluster.pass_on(1)
            assert cluster.repair.held_back(drained) == 1

    asyncio.run(run())


@pytest.mark.parametrize("steps", range(1, 5))
def test_a_drained_datanode_is_needed_where_one_of_two_copies_comes_during_a_round(
    steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unmark(block: BlockId, txn: Txn) -> None:
        holders.settled(txn, block, records.used_block(txn, block))

    async def look(cluster: Cluster, times: int) -> None:
        """Datanodes do nothing of what they are told."""
        for _ in range(times):
            cluster.now_s += 0.05
            await cluster.run_repair()

    async def run() -> None:
        cluster = Cluster(chance(), 2)
        await cluster.begin(0)
        drained, also_drained, quick, slow = NODES[:4]
        await cluster.settle()
        others = [await cluster.write_to([drained, quick, slow]) for _ in range(6)]
        block = await cluster.write_to([drained, also_drained])
        for one in (*others, block):
            await cluster.engine.transact(partial(unmark, one))
        for node in (drained, also_drained):
            cluster.registry.drain(node, True)
        await look(cluster, steps)
        await cluster.repair.outcome(quick, [block], [], [])
        await look(cluster, 40)
        assert cluster.repair.held_back(drained) == 1

    monkeypatch.setattr(scanner, "_SCAN_S", 0)
    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 1)
    asyncio.run(run())


def test_what_was_struck_before_a_transaction_failed_is_followed_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """A dead holder reports its blocks when it is back."""

    async def run() -> None:
        cluster = Cluster(chance(), 1)
        await cluster.begin(0)
        dead = NODES[3]
        cluster.up.discard(dead)
        await cluster.settle()
        for _ in range(2):
            await cluster.write_to([NODES[0], dead])
        datanode = cluster.registry.joined(dead, "")
        datanode.needs_report = False
        cluster.repair.changed()
        with patch.object(scanner, "settle", fail_second), pytest.raises(NoSpace):
            await cluster.run_repair()
        assert datanode.needs_report

    def fail_second(*arguments: Any) -> list[Drop]:
        if next(calls):
            raise NoSpace
        return settle(*arguments)

    calls, settle = itertools.count(), scanner.settle
    monkeypatch.setattr(scanner, "_FINDINGS_MAX", 1)
    monkeypatch.setattr(scanner, "_STEP_BLOCKS", 1)
    asyncio.run(run())
