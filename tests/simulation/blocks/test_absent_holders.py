"""Reading of a block whose holders are all away, while other datanodes answer (seed 528625 of `any`)."""

from __future__ import annotations

import json
import os
from asyncio import create_task, sleep
from typing import Final

import pytest

from dfslib.errors import InputOutput
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.simulation.blocks.test_readers import sent_to
from tests.simulation.harness.clients import MountFiles, Unknown
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

CONTENT: Final = b"content" * 50_000
DEAD_AFTER_S: Final = 100
two_copies_on_three = scenario(3, 1, DFS_REPLICATION="2", DFS_DEAD_AFTER=str(DEAD_AFTER_S))


async def write_and_kill_holders(scene: Scene) -> list[Server]:
    """The namenode has missed them when this returns."""
    await scene.write("/file", CONTENT)
    return await kill_holders(scene)


async def kill_holders(scene: Scene) -> list[Server]:
    holders = [one for one in scene.datanodes if blocks(one)]
    assert len(holders) == 2
    for one in holders:
        scene.kill(one)
    await scene.until(scene.all_alive, "they are missed")
    return holders


async def mounted(scene: Scene, number: int = 0) -> Mount:
    mount = Mount(scene.world, number, completes=False)
    await mount.start()
    return mount


@two_copies_on_three
async def test_a_mount_waits_for_a_holder_and_blames_no_other_datanode(scene: Scene) -> None:
    holders = await write_and_kill_holders(scene)
    mount = await mounted(scene)
    reading = create_task(MountFiles(scene.world, mount).get("file"))
    await sleep(5)
    assert not mount.vfs._datanodes.recently_failed()
    holders[0].start()
    assert await reading == CONTENT


@two_copies_on_three
async def test_a_mount_waits_for_its_timeout_and_not_at_all_for_the_dead(scene: Scene) -> None:
    await write_and_kill_holders(scene)
    files = MountFiles(scene.world, await mounted(scene))
    for least_s, most_s in ((20, 25), (0, 1)):
        began_s = scene.world.loop.time()
        with pytest.raises(Unknown) as raised:
            await files.get("file")
        assert isinstance(raised.value.__cause__, InputOutput)
        assert least_s <= scene.world.loop.time() - began_s < most_s
        await sleep(DEAD_AFTER_S)


@two_copies_on_three
async def test_a_client_is_told_to_ask_again_until_the_holders_are_dead(scene: Scene) -> None:
    holders = await write_and_kill_holders(scene)
    for expected in ((503, "ENODATANODES"), (500, "EIO")):
        for span in ("bytes=0-9", "bytes=0-"):
            answer = await scene.call("GET", "/fs/file", Range=span)
            assert (answer.status, json.loads(answer.body)["error"]) == expected, answer
            assert b"'file'" in answer.body
        await sleep(DEAD_AFTER_S + 2)  # the namenode's clock may be slow
    holders[0].start()
    await scene.until(scene.all_alive, "one is back")
    assert await scene.read("/file") == CONTENT


@two_copies_on_three
async def test_a_mount_does_not_wait_for_a_block_that_was_written_over(scene: Scene) -> None:
    """Though another file still uses it."""

    async def write_over(vfs: VFS) -> None:
        opened = await vfs.open(caller(), (await vfs.lookup(caller(), ROOT, b"file")).ino, os.O_WRONLY)
        await vfs.write(caller(), opened.handle, 0, CONTENT.upper(), append=False)
        await vfs.fsync(opened.handle, data_only=False)

    await scene.write("/file", CONTENT)
    assert (await scene.call("POST", "/fs/file?op=copy&to=/copy")).status < 300
    await kill_holders(scene)
    assert (await scene.call("POST", "/fs/file?op=setxattr&name=user.dfs.replication", b"1")).status < 300
    reading = create_task(MountFiles(scene.world, await mounted(scene)).get("file"))
    await sleep(2)
    await MountFiles(scene.world, await mounted(scene, 1)).do(write_over)
    await sleep(3)
    assert reading.result() == CONTENT.upper()


@two_copies_on_three
async def test_a_client_is_told_to_ask_again_before_the_holders_are_missed(scene: Scene) -> None:
    address = await sent_to(scene, "/file")
    (other,) = (one for one in scene.datanodes if not blocks(one))
    for one in filter(blocks, scene.datanodes):
        scene.kill(one, silently=True)
    assert (await scene.call("GET", address, server=other)).status == 503


@two_copies_on_three
async def test_the_timeout_does_not_begin_anew_when_the_last_datanode_goes(scene: Scene) -> None:
    holders = await write_and_kill_holders(scene)
    reading = create_task(MountFiles(scene.world, await mounted(scene)).get("file"))
    await sleep(15)
    (other,) = (one for one in scene.datanodes if one not in holders)
    scene.kill(other)
    await sleep(10)
    assert isinstance(reading.exception(), Unknown)


@scenario(3, 1, DFS_REPLICATION="1")
async def test_a_copy_waits_for_a_holder_to_rejoin_a_restarted_namenode(scene: Scene) -> None:
    await scene.write("/file", CONTENT)
    (holder,) = (one for one in scene.datanodes if blocks(one))
    scene.kill(holder)
    scene.kill(scene.namenode)
    scene.namenode.start()

    async def is_open() -> bool:
        return (await scene.call("HEAD", "/fs/file")).status == 200

    await scene.until(is_open, "the namenode serves")
    copying = create_task(scene.call("POST", "/fs/file?op=copy&to=/copy"))
    await sleep(0.5)
    holder.start()
    assert (await copying).status == 201
    assert await scene.read("/copy") == CONTENT
