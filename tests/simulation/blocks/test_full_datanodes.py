"""Writes go to the datanodes that have room, and fail only where too few can have any."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import AsyncIterator

import pytest

from dfslib.errors import NoSpace
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

CONTENT = bytes(range(256)) * 1000


async def write(vfs: VFS, name: str, content: bytes = CONTENT) -> None:
    _, opened = await vfs.create(caller(), ROOT, name.encode(), 0o644, os.O_WRONLY | os.O_CREAT)
    try:
        await vfs.write(caller(), opened.handle, 0, content, append=False)
        await vfs.fsync(opened.handle, data_only=False)
    finally:
        await close(vfs, opened.handle)


async def mount_with_full(scene: Scene, count: int) -> Mount:
    """The first datanodes' disks are full, of which the namenode knows nothing yet."""
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    for datanode in scene.datanodes[:count]:
        datanode.disk.is_full = True
    return mount


@scenario(4, DFS_REPLICATION="2")
async def test_the_others_take_the_writes(scene: Scene) -> None:
    mount, names = await mount_with_full(scene, 2), "abcdef"
    await asyncio.gather(*(scene.world.run(mount.process, write(mount.vfs, name)) for name in names))
    for name in names:
        assert await scene.read(f"/{name}") == CONTENT


@scenario(4, DFS_REPLICATION="2")
async def test_the_writer_is_told_where_too_few_have_room(scene: Scene) -> None:
    mount = await mount_with_full(scene, 3)
    with pytest.raises(NoSpace):
        await scene.world.run(mount.process, write(mount.vfs, "f"))


@scenario(2, DFS_REPLICATION="1")
async def test_an_upload_goes_to_no_datanode_that_has_less_room_than_it_needs(scene: Scene) -> None:
    for datanode, share in zip(scene.datanodes, (0.9, 1.5), strict=True):
        datanode.disk.free_bytes = int(share * len(CONTENT))
    for number in range(20):
        await sleep(3)  # they tell of their room, which stays the same
        await scene.write(f"/{number}", CONTENT)


@scenario(4, DFS_REPLICATION="2")
async def test_nor_does_it_beside_uploads_of_unknown_size(scene: Scene) -> None:
    for datanode, share in zip(scene.datanodes, (300, 300, 2, 2), strict=True):
        datanode.disk.free_bytes = share * len(CONTENT)
    await sleep(3)  # they tell of their room
    may_end = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        yield CONTENT
        await may_end.wait()

    under_way = [asyncio.create_task(scene.call("PUT", f"/fs/slow{number}", body())) for number in range(2)]
    for number in range(5):
        await sleep(3)
        await scene.write(f"/{number}", 4 * CONTENT)
    may_end.set()
    assert [answer.status for answer in await asyncio.gather(*under_way)] == [201, 201]


async def write_while_one_is_full_and_one_away(scene: Scene, content: bytes) -> asyncio.Future[None]:
    mount = await mount_with_full(scene, 1)
    scene.kill(scene.datanodes[1])
    writing = scene.world.start(mount.process, write(mount.vfs, "f", content))
    await sleep(10)
    assert not writing.done()
    return writing


async def require_written_across_a_restart(scene: Scene, content: bytes) -> None:
    writing = await write_while_one_is_full_and_one_away(scene, content)
    scene.datanodes[1].start()
    await writing
    assert await scene.read("/f") == content


@scenario()
async def test_a_write_waits_for_a_datanode_that_is_started_again(scene: Scene) -> None:
    await require_written_across_a_restart(scene, CONTENT)


@scenario()
async def test_so_does_one_that_the_namenode_brings_to_the_datanodes(scene: Scene) -> None:
    await require_written_across_a_restart(scene, CONTENT[:100_000])


@scenario(DFS_DEAD_AFTER="20")
async def test_it_waits_for_none_that_is_dead(scene: Scene) -> None:
    writing = await write_while_one_is_full_and_one_away(scene, CONTENT)
    with pytest.raises(NoSpace):
        await writing
