"""What changes between the finding that a block has too many copies, and their proofs (seed 837609 of `any`)."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from unittest.mock import patch

from dfslib.model import NodeId
from dfslib.namenode.blocks.repair.findings import Finding
from dfslib.namenode.blocks.repair.surplus import Surplus
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_CONTENT = b"x" * (1 << 20)


@asynccontextmanager
async def surplus_is_found(scene: Scene) -> AsyncIterator[None]:
    """Inside, /file is found to need one copy only, and nobody is asked for a proof yet."""
    prove, is_found, may_ask = Surplus._prove, asyncio.Event(), asyncio.Event()

    async def prove_late(surplus: Surplus, findings: Sequence[Finding]) -> list[dict[NodeId, str]]:
        is_found.set()
        await may_ask.wait()
        return await prove(surplus, findings)

    with patch.object(Surplus, "_prove", prove_late):
        assert (await scene.call("POST", "/fs/file?op=setxattr&name=user.dfs.replication", b"1")).status == 200
        await is_found.wait()
        yield
        may_ask.set()


@scenario(3, DFS_REPLICATION="3", DFS_SUSPECT_AFTER="2", DFS_DEAD_AFTER="5")
async def test_a_dead_holder_that_comes_back_keeps_no_copy_that_nobody_knows_of(scene: Scene) -> None:
    await scene.write("/file", _CONTENT)
    away = scene.datanodes[0]
    scene.kill(away)
    await sleep(10)
    async with surplus_is_found(scene):
        away.start()
        await sleep(60)
    await sleep(130)
    assert await scene.copies() == (1, 1)
    assert await scene.is_healthy()


@scenario(3, DFS_REPLICATION="3", DFS_GARBAGE_DELAY="1", DFS_AUTO_SNAPSHOTS="false")
async def test_a_copy_that_was_deleted_by_order_is_not_called_damaged(scene: Scene) -> None:
    await scene.write("/file", _CONTENT)
    async with surplus_is_found(scene):
        await scene.call("DELETE", "/fs/file")
        await sleep(30)
        assert not any(map(blocks, scene.datanodes))
    await sleep(10)
    assert [line for line in scene.world.warnings if "dfs.repair" in line] == []
