"""The steps of a large move across the border of a project."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from dfslib.errors import CrossesProjects
from dfslib.model import ROOT
from dfslib.namenode.history.snapshots.engine import TreeEngine
from dfslib.namenode.operations.by_path.changes import Delete, Put
from dfslib.namenode.operations.by_path.crossing import Stage, Staged
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.service import Service
from dfslib.runtime.system import EXECUTOR
from dfslib.tree.create import make_root
from dfslib.tree.operations.attributes import Touch
from dfslib.tree.operations.names import RemovalKind
from dfslib.tree.operations.places import ByPath, Named, followed
from dfslib.tree.operations.targets import parse_target
from tests.fixtures.memory_engine import MemoryEngine


def at(path: str) -> ByPath:
    return ByPath(parse_target(path), followed)


async def prepared() -> tuple[TreeEngine, Service, Staged]:
    engine = TreeEngine(MemoryEngine(EXECUTOR))
    await engine.transact(lambda txn: make_root(txn, 1))
    service = Service(engine, itertools.count(1000).__next__, lambda: 1)
    await service.run(Put(at("/tree/file"), parents=True), Context())
    return engine, service, Staged(engine.read(at("/tree").number), Named(ROOT, b"copy"))


def test_a_change_of_the_copy_is_noticed_before_its_step_is_acknowledged() -> None:
    async def scenario() -> None:
        _, service, staged = await prepared()
        with service.observed_by(staged.watch):
            await service.run(Stage(staged), Context())
            await service.run(Delete(at("/copy/file"), RemovalKind.FILE), Context())
            staged.advance()
        with pytest.raises(CrossesProjects):
            staged.watch.require_unchanged()

    asyncio.run(scenario())


def test_a_file_that_gets_the_number_of_a_rolled_back_copy_is_not_watched() -> None:
    async def scenario() -> None:
        engine, service, staged = await prepared()

        def roll_back(txn):
            Stage(staged).run(txn, 2)
            raise CrossesProjects

        with service.observed_by(staged.watch):
            with pytest.raises(CrossesProjects):
                await engine.transact(roll_back)
            for _ in range(2):
                done = (await service.run(Touch(at("/other")), Context())).done
        assert done.attr.ino in staged.step.made
        assert not staged.watch.has_changed

    asyncio.run(scenario())
