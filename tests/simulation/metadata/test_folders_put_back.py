"""The namenode's folder is put back, and only the datanode that has followed the log has what that lacks."""

from __future__ import annotations

import asyncio
from asyncio import sleep
from pathlib import Path
from unittest.mock import patch

from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.namenode.recovery.joiner import Joiner
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.archive.shipper import Shipper
from dfslib.namenode.replication.standby.sender import Standby
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_second_log import followed, make


async def copy_folder(scene: Scene) -> Path:
    """While the namenode is stopped. It starts again, and sends no copies of the metadata from then on."""
    await sleep(10)
    await scene.stop(scene.namenode)
    scene.namenode.copy(older := scene.namenode.folder.with_name("older"))
    patch.object(Shipper, "run_once", lambda _: sleep(0)).start()
    return older


async def require_kept(scene: Scene, older: Path) -> None:
    scene.restart_on(older)
    await scene.until(scene.all_alive, "the metadata is open, and no datanode is refused")
    assert (await scene.call("HEAD", "/fs/made")).status == 200


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_that_datanode_comes_last(scene: Scene) -> None:
    await sleep(70)
    older, last, admit = scene.namenode.folder.with_name("older"), await followed(scene), Recovery.admit
    scene.namenode.copy(older)
    await make(scene, "made")

    async def admit_late(recovery: Recovery, joiner: Joiner) -> None:
        if f"//{last.process.ip}:" in joiner.url:
            await sleep(1)
        await admit(recovery, joiner)

    with patch.object(Recovery, "admit", admit_late):
        await require_kept(scene, older)


@scenario()
async def test_the_folder_is_from_before_the_last_start(scene: Scene) -> None:
    """Its store knows nothing of the run that the datanode names."""
    older = await copy_folder(scene)
    scene.namenode.start()
    await sleep(5)
    await make(scene, "made")
    await require_kept(scene, older)


@scenario(DFS_LOG_COPIES="1")
async def test_the_change_was_made_before_that_datanode_began_to_follow(scene: Scene) -> None:
    """It came with the files that the datanode is brought first, and nothing came behind it."""
    older, is_made, bring = await copy_folder(scene), asyncio.Event(), Standby._feed

    async def bring_late(standby: Standby, node: Datanode) -> None:
        await is_made.wait()
        await bring(standby, node)

    with patch.object(Standby, "_feed", bring_late):
        scene.namenode.start()
        await sleep(5)
        await make(scene, "made")
        is_made.set()
        await sleep(0.5)
    await followed(scene)
    await require_kept(scene, older)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_that_datanode_does_not_know_what_it_was_brought(scene: Scene) -> None:
    """As where it was killed between a copy and the note of it."""
    await sleep(70)
    older, follower = scene.namenode.folder.with_name("older"), await followed(scene)
    for number in range(25):  # more than the namenode reads of the log's file
        await scene.write(f"/file{number}", bytes(60_000))
    scene.namenode.copy(older)
    await make(scene, "made")
    scene.kill(scene.namenode)
    scene.kill(follower)
    (note,) = follower.folder.glob("position-*")
    note.unlink()
    follower.start()
    await require_kept(scene, older)
