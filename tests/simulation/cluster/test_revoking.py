"""A datanode is revoked while a block is on its way to it, of which it may have the last copy."""

from __future__ import annotations

from asyncio import create_task, sleep
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from dfslib.namenode.blocks.confirming import BlockConfirmer
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import routes
from dfslib.wire import session as wire
from tests.simulation.harness import threads
from tests.simulation.harness.clients import MountFiles
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.held_changes import done_late
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks


async def revoke(scene: Scene, datanode: Server) -> int:
    return (await scene.call("POST", f"{routes.CLUSTER_REVOKE}?node={(await scene.node(datanode)).id}")).status


async def revoke_during_move(scene: Scene, move_s: float) -> list[int]:
    """Each datanode, once they have shown the block of a small file; the file gets that block so much later."""
    proof, proofs = BlockConfirmer._proof, []

    async def prove_and_wait(*asked: Any) -> str:
        proofs.append(found := await proof(*asked))
        await sleep(move_s)
        return found

    await sleep(3)  # until a datanode follows the log: then small files are deferred
    with patch.object(BlockConfirmer, "_proof", prove_and_wait):
        await scene.write("/file", b"content")
        while len(proofs) < len(scene.datanodes):  # noqa: ASYNC110 - the scenario has a deadline
            await sleep(0.01)
        found = [await revoke(scene, datanode) for datanode in scene.datanodes]
    await sleep(move_s + 1)
    assert await scene.read("/file") == b"content"
    return found


@scenario(2)
async def test_a_block_that_is_being_moved_is_waited_for_and_counts(scene: Scene) -> None:
    assert await revoke_during_move(scene, 3) == [200, 400]


@scenario(2)
async def test_it_is_refused_where_the_block_takes_long(scene: Scene) -> None:
    assert await revoke_during_move(scene, 20) == [400, 400]


@scenario(1)
async def test_a_block_that_a_mount_commits_during_the_count_counts(scene: Scene) -> None:
    read_long, data = LmdbEngine.read_long, b"x" * 500_000

    def read_slowly(engine: LmdbEngine, read: Callable[[ReadTxn], object]) -> object:
        found = read_long(engine, read)
        threads.sleep(2)
        return found

    (datanode,), mount = scene.datanodes, Mount(scene.world, 0, completes=False)
    await mount.start()
    with done_late(lambda change: isinstance(change, wire.Commit)), patch.object(LmdbEngine, "read_long", read_slowly):
        writing = create_task(MountFiles(scene.world, mount).put("file", data))
        while not blocks(datanode):  # noqa: ASYNC110 - as above
            await sleep(0.01)
        assert await revoke(scene, datanode) == 400
        await writing
    assert await scene.read("/file") == data
