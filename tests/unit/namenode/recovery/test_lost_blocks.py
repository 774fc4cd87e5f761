"""Blocks that restored metadata lacks: none is forgotten before it is a file."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

import pytest

from dfslib.errors import InputOutput, NoSpace
from dfslib.model import BlockId, InodeId, NodeId, Origin
from dfslib.namenode.recovery.restore import lost_blocks
from dfslib.namenode.recovery.restore.lost_blocks import Finder
from dfslib.runtime.system import EXECUTOR
from dfslib.transfer.block_source import BlockDescription
from dfslib.tree.create import make_root
from dfslib.tree.transactions.engine import Txn
from tests.fixtures.blocks import block_context
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance, run

T = TypeVar("T")
NODE = NodeId("n")


class FullEngine(MemoryEngine):
    full = False

    async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
        if self.full:
            raise NoSpace("the namenode's disk is full")
        return await super().transact(fn, by)


def test_a_disk_that_is_full_or_a_datanode_that_is_away_only_puts_it_off(monkeypatch: pytest.MonkeyPatch) -> None:
    away = {BlockId(3)}

    async def describe(session: object, urls: Sequence[str], block: BlockId) -> BlockDescription:
        if block in away:
            raise InputOutput("it is away")
        return BlockDescription(10, 0, [Origin(b"/f%d" % block, InodeId(0), 0, 10)])

    async def scenario() -> None:
        engine = FullEngine(EXECUTOR, chance())
        await engine.transact(lambda txn: make_root(txn, 1))
        finder = Finder(block_context(engine, wall_ns=lambda: 5))  # `describe` stands in for datanodes
        finder.found([1, 2, 3], NODE)
        engine.full = True
        with pytest.raises(NoSpace):
            await finder.run_once()
        engine.full = False
        assert await finder.run_once() == 2
        away.clear()
        assert await finder.run_once() == 1
        assert await finder.run_once() == 0

    monkeypatch.setattr(lost_blocks, "describe_block", describe)
    run(scenario())
