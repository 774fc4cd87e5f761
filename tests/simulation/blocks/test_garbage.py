"""Blocks that no file uses any more: kept for a while, then gone, also where their datanode was away."""

from __future__ import annotations

import asyncio
import random
from asyncio import sleep

from crc32c import crc32c

from dfslib.model import ROOT, BlockRef, Extent
from dfslib.wire import routes
from dfslib.wire import session as wire
from tests.cluster.api.test_sessions import Client, file
from tests.simulation.harness.clients import MountFiles
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks


@scenario(DFS_GARBAGE_DELAY="10", DFS_AUTO_SNAPSHOTS="false")
async def test_garbage_is_deleted_and_sparse_packs_are_rewritten(scene: Scene) -> None:
    bodies = {f"/p{number}": random.Random(number).randbytes(5000) for number in range(64)}
    await asyncio.gather(*(scene.write(path, data) for path, data in bodies.items()))

    def used() -> list[int]:
        return [sum(path.stat().st_size for path in blocks(one).values()) for one in scene.datanodes]

    await sleep(5)
    full = min(used())
    assert full >= 64 * 5000
    kept = list(bodies)[::5]
    for path in bodies.keys() - kept:
        assert (await scene.call("DELETE", f"/fs{path}")).status == 204
    await sleep(8)
    assert min(used()) >= full, "whoever was sent to a block can read it still"
    await sleep(40)
    assert max(used()) < 2.2 * len(kept) * 5000
    for path in kept:
        assert await scene.read(path) == bodies[path]
        assert (await scene.call("DELETE", f"/fs{path}")).status == 204
    await sleep(40)
    assert max(used()) == 0
    assert await scene.is_healthy()


@scenario(DFS_GARBAGE_DELAY="5", DFS_AUTO_SNAPSHOTS="false")
async def test_garbage_of_a_datanode_that_was_away_is_deleted(scene: Scene) -> None:
    await scene.write("/gone", b"x" * 500_000)
    await scene.write("/kept", b"y" * 500_000)
    await sleep(5)
    away = scene.datanodes[2]
    scene.kill(away)
    assert len(blocks(away)) == 2
    await scene.call("DELETE", "/fs/gone")
    await sleep(20)
    assert (await scene.status()).garbage_blocks == 0
    away.start()
    await sleep(10)
    assert len(blocks(away)) == 1


@scenario(DFS_REPLICATION="2", DFS_SUSPECT_AFTER="2", DFS_DEAD_AFTER="3")
async def test_no_copy_is_left_over_where_a_dead_datanode_goes_on_without_joining(scene: Scene) -> None:
    """Its heartbeat was only late, so it knows of no reason to report."""
    await scene.write("/file", b"x" * 500_000)
    await sleep(30)
    scene.cluster.cut_off(next(one for one in scene.datanodes if blocks(one)))
    await sleep(7)
    assert all(blocks(one) for one in scene.datanodes)
    scene.world.network.mend()
    await sleep(60)
    assert sum(len(blocks(one)) for one in scene.datanodes) == 2
    assert await scene.is_healthy()


@scenario(1)
async def test_a_block_goes_that_comes_behind_the_order_to_delete_it(scene: Scene) -> None:
    """The two come by different connections."""
    (datanode,), client = scene.datanodes, Client(scene.world.namenodes[0])
    scene.world.users.append(client)
    await sleep(30)
    await client.connect()
    granted = await client(wire.Allocate((await client.attributes(file(b"f"))).attr.ino))
    assert isinstance(granted, wire.BlockGrants)
    (grant,) = granted.grants
    await client(wire.Abandon([grant.block]))
    await sleep(3)
    writing = grant.targets[0].writing
    late = await scene.call("PUT", routes.block(grant.block), b"late", server=datanode, X_DFS_Pass=writing)
    assert late.status == 201
    await sleep(10)
    assert not blocks(datanode)


@scenario(1)
async def test_no_file_gets_a_block_that_was_given_up_while_its_commit_waited(scene: Scene) -> None:
    """It waits for a mount that may rely on the file, and is cut off."""
    reader, client = Mount(scene.world, 0, completes=False), Client(scene.world.namenodes[0])
    scene.world.users.append(client)
    await reader.start()
    await client.connect()
    await scene.write("/file", b"old")
    ino = (await client.attributes(wire.Lookup(ROOT, b"file"))).attr.ino
    granted = await client(wire.Allocate(ino))
    assert isinstance(granted, wire.BlockGrants)
    ((block, (target,)),) = ((grant.block, grant.targets) for grant in granted.grants)
    await scene.call("PUT", routes.block(block), b"new", server=scene.datanodes[0], X_DFS_Pass=target.writing)
    await MountFiles(scene.world, reader).get("file")
    scene.cluster.cut_off(reader)
    await client.send(wire.Commit(ino, [Extent(0, 3, block)], [BlockRef(block, 3, crc32c(b"new"), (target.node,))]))
    await sleep(0.3)
    await client(wire.Abandon([block]))
    await sleep(10)
    assert await scene.read("/file") == b"old"
