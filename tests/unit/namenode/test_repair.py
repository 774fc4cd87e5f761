"""What repair orders first, where it cannot order everything at once."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.runtime.system import EXECUTOR
from dfslib.tree import holders
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.messages import JoinRequest
from tests.fixtures.blocks import block_context
from tests.fixtures.memory_engine import MemoryEngine

HOLDER, TARGET = NodeId("holder"), NodeId("target")
BLOCKS = [BlockId(number) for number in range(1, 1001)]


def _enter(txn: Txn) -> None:
    for block in BLOCKS:
        holders.put_block(txn, block, BlockRecord(10, 0, 1, (HOLDER,)))


@pytest.fixture(autouse=True)
def _two_replicas_wanted(monkeypatch):
    monkeypatch.setattr("dfslib.namenode.blocks.repair.scanner.wanted_copies", lambda *_: 2)


def _registry() -> Registry:
    registry = Registry(5, 60)
    for node in (HOLDER, TARGET):
        request = JoinRequest(node, "", 1, 1, "", "", 1 << 30, 0, 1 << 30, 0)
        registry.report(registry.join(request, f"http://{node}:1", 0.0, 0), 0.0, first=True, last=True)
    return registry


def test_a_datanode_that_comes_anew_is_given_its_orders_again() -> None:
    """The answer that had them may not have come."""

    async def run() -> None:
        engine, registry, orders = MemoryEngine(EXECUTOR), _registry(), Orders()
        await engine.transact(lambda txn: holders.put_block(txn, BLOCKS[0], BlockRecord(10, 0, 1, (HOLDER,))))
        now_s = itertools.count()
        repair = Repair(block_context(engine, registry, lambda: next(now_s) / 1000, orders=orders))
        await repair.run_once()
        lost = (await orders.wait(TARGET, 0.0)).copy
        assert [order.block for order in lost] == [BLOCKS[0]]
        await repair.run_once()
        assert not (await orders.wait(TARGET, 0.0)).copy
        repair.joined(TARGET)
        while not (again := (await orders.wait(TARGET, 0.0)).copy):
            await repair.run_once()
        assert again == lost
        engine.close()

    asyncio.run(run())


def test_a_block_that_somebody_waits_for_goes_before_all_that_are_short() -> None:
    async def run() -> None:
        engine, registry, orders = MemoryEngine(EXECUTOR), _registry(), Orders()
        await engine.transact(_enter)
        repair = Repair(block_context(engine, registry, orders=orders))
        await repair.run_once()
        under_way = (await orders.wait(TARGET, 0.0)).copy
        assert BLOCKS[-1] not in [order.block for order in under_way]
        repair.copy_urgently({BLOCKS[-1]: 2}, [])
        await repair.outcome(TARGET, [under_way[0].block], [], [])
        assert [order.block for order in (await orders.wait(TARGET, 0.0)).copy] == [BLOCKS[-1]]
        engine.close()

    asyncio.run(run())
