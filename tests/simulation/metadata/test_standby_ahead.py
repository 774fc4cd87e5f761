"""The standby gets each commit while the namenode syncs it, so a power cut can leave the standby one commit ahead."""

from __future__ import annotations

import asyncio
import shutil
from asyncio import sleep
from contextlib import suppress
from itertools import product
from typing import Any
from unittest.mock import patch

import aiohttp
import lmdb
import pytest

from dfslib.namenode.recovery.standby_files import Logged, look_at_log
from dfslib.namenode.recovery.startup import comparison
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.log.segments import SegmentWriter
from dfslib.namenode.store.applier import Applier
from dfslib.wire.positions import parse_position
from tests.cluster.harness.store_harms import go_back_one_commit
from tests.simulation.harness import threads
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_damaged_stores import harm_store
from tests.simulation.metadata.test_second_log import followed, make, require_restored

pytestmark = pytest.mark.slow

_STALLED = 1e7
"""A disk this much slower takes minutes for a sync."""


def standby_has(standby: Server, name: str) -> bool:
    return any(name.encode() in path.read_bytes() for path in standby.folder.glob("**/log/0*"))


async def cut_power_during_a_sync(scene: Scene) -> Server:
    """Leave the namenode off, with `/acknowledged` on its disk and `/in-flight` only on the standby. Return that."""
    await sleep(70)
    standby, namenode = await followed(scene), scene.namenode
    await make(scene, "acknowledged")
    namenode.disk.slowness = _STALLED
    request = asyncio.create_task(make(scene, "in-flight"))
    await sleep(0.3)
    assert standby_has(standby, "in-flight") and not request.done()
    segment = max(namenode.folder.glob("db/log/*.log"))
    segment.write_bytes(namenode.disk.durable(segment))  # or the record might survive by chance
    scene.kill(namenode)
    namenode.kill(loses_power=True)
    namenode.disk.slowness = 1.0
    with suppress(aiohttp.ClientError):
        await request
    return standby


async def exists(scene: Scene, name: str) -> bool:
    return (await scene.call("HEAD", f"/fs/{name}")).status == 200


async def require_open(scene: Scene, *names: str, is_restored: bool) -> None:
    await scene.until(scene.all_alive, "the metadata is open", every_s=0.1)
    metadata = (await scene.status()).metadata
    assert (metadata.state, metadata.detail, metadata.restored_until is not None) == ("open", "", is_restored)
    assert [name for name in names if not await exists(scene, name)] == []


async def continue_without_the_standby(scene: Scene) -> Server:
    standby = await cut_power_during_a_sync(scene)
    scene.kill(standby)
    scene.namenode.start()
    await require_open(scene, "acknowledged", is_restored=False)
    await make(scene, "later")
    return standby


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_the_commit_is_adopted_without_a_restore(scene: Scene) -> None:
    await cut_power_during_a_sync(scene)
    scene.namenode.start()
    await require_open(scene, "acknowledged", "in-flight", is_restored=False)
    await make(scene, "later")
    assert await scene.is_healthy()
    await require_restored(scene, "acknowledged", "in-flight", "later")


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_a_standby_that_was_away_rejoins_without_an_operator(scene: Scene) -> None:
    standby = await continue_without_the_standby(scene)
    standby.start()
    await require_open(scene, "acknowledged", "later", is_restored=False)
    await sleep(70)
    await require_open(scene, "acknowledged", "later", is_restored=False)
    assert not await exists(scene, "in-flight")


async def lose_the_folder_with_a_stale_standby(scene: Scene, standby: Server) -> None:
    assert standby_has(standby, "in-flight")
    await require_restored(scene, "acknowledged", "later")
    assert not await exists(scene, "in-flight")
    await require_open(scene, is_restored=True)
    assert await scene.is_healthy()


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_the_folder_is_lost_before_the_stale_standby_rejoins(scene: Scene) -> None:
    standby = await continue_without_the_standby(scene)
    scene.kill(scene.namenode)
    standby.start()
    await lose_the_folder_with_a_stale_standby(scene, standby)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_the_folder_is_lost_after_the_stale_standby_has_rejoined(scene: Scene) -> None:
    standby = await continue_without_the_standby(scene)
    standby.start()
    await require_open(scene, is_restored=False)
    await lose_the_folder_with_a_stale_standby(scene, standby)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_the_folder_is_lost_after_the_archive_has_passed_the_stale_standby(scene: Scene) -> None:
    standby = await continue_without_the_standby(scene)
    await sleep(70)
    scene.kill(scene.namenode)
    standby.start()
    await lose_the_folder_with_a_stale_standby(scene, standby)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_a_folder_that_is_several_commits_behind_is_restored(scene: Scene) -> None:
    for behind in (2, 5):
        await sleep(70)
        scene.namenode.copy(older := scene.namenode.folder.with_name("older"))
        before = (await scene.status()).metadata
        names = [f"d{behind}-{number}" for number in range(behind)]
        for name in names:
            await make(scene, name)
        assert (await scene.status()).metadata.logged == before.logged + behind
        scene.restart_on(older)
        await require_open(scene, *names, is_restored=True)
        assert (await scene.status()).metadata.restored_until != before.restored_until


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_a_heartbeat_during_the_local_sync_changes_nothing(scene: Scene) -> None:
    await sleep(70)
    starts, logged, agrees = scene.namenode.starts, (await scene.status()).metadata.logged, Recovery.agrees
    reported, sync = asyncio.Event(), SegmentWriter.sync

    def agrees_noting(recovery: Recovery, position: str) -> bool:
        if position and parse_position(position).number == logged + 1 and not request.done():
            reported.set()
        assert agrees(recovery, position)
        return True

    def sync_slowly(writer: SegmentWriter, number: int) -> None:
        threads.sleep(10)
        sync(writer, number)

    scene.world.warnings.clear()
    with patch.object(Recovery, "agrees", agrees_noting), patch.object(SegmentWriter, "sync", sync_slowly):
        await (request := asyncio.create_task(make(scene, "slow")))
    assert reported.is_set()
    await require_open(scene, "slow", is_restored=False)
    assert (scene.namenode.starts, scene.world.warnings) == (starts, [])


async def take_the_store_back_by_one_commit(scene: Scene, *, has_log: bool) -> None:
    """Undo LMDB's last commit, which holds one or several changes, of an old or a new timeline."""
    names: list[str] = []
    for is_stopped, is_restarted, changes in product((False, True), (False, True), (1, 3)):
        await sleep(40)
        if is_restarted:
            await scene.stop(scene.namenode)
            scene.namenode.start()
            await scene.until(scene.all_alive, "the metadata is open", every_s=0.1)
        for _ in range(changes):
            names.append(f"d{len(names)}")
            await make(scene, names[-1])
        await sleep(1.5)  # LMDB gets them
        if is_stopped:
            await scene.stop(scene.namenode)
        else:
            scene.kill(scene.namenode)
        harm_store(scene.namenode, go_back_one_commit)
        if not has_log:
            shutil.rmtree(scene.namenode.folder / "db" / "log")
        scene.namenode.start()
        await scene.until(scene.all_alive, "the metadata is open", every_s=0.1)
        assert [name for name in names if not await exists(scene, name)] == []
    assert await scene.is_healthy()


@scenario(2)
async def test_a_store_that_went_back_by_one_commit_needs_no_operator(scene: Scene) -> None:
    await take_the_store_back_by_one_commit(scene, has_log=True)


@scenario(2)
async def test_a_store_that_went_back_and_lost_its_log_needs_no_operator(scene: Scene) -> None:
    await take_the_store_back_by_one_commit(scene, has_log=False)


async def take_a_new_store_back(scene: Scene) -> None:
    """The LMDB commit that is undone has the datanodes' records, so the store knows nobody to wait for."""
    await make(scene, "made")
    await sleep(1.5)
    scene.kill(scene.namenode)
    harm_store(scene.namenode, go_back_one_commit)
    shutil.rmtree(scene.namenode.folder / "db" / "log")
    scene.namenode.start()
    await scene.until(scene.all_alive, "the metadata is open", every_s=0.1)
    assert await exists(scene, "made")


@scenario(3)
async def test_a_new_store_that_went_back_and_lost_its_log_needs_no_operator(scene: Scene) -> None:
    await take_a_new_store_back(scene)


@scenario(2, DFS_LOG_COPIES="0", DFS_CHECKPOINT_EVERY="1")
async def test_a_store_without_a_standby_that_went_back_needs_no_operator(scene: Scene) -> None:
    await take_the_store_back_by_one_commit(scene, has_log=False)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_the_start_waits_for_a_standby_that_is_ahead_and_slow_to_read(scene: Scene) -> None:
    """The commit may have been acknowledged, if the namenode's disk has lost a write."""

    async def look_slowly(*arguments: Any) -> Logged:
        await sleep(12)
        return await look_at_log(*arguments)

    await cut_power_during_a_sync(scene)
    with patch.object(comparison, "look_at_log", look_slowly):
        scene.namenode.start()
        await require_open(scene, "acknowledged", "in-flight", is_restored=False)


@scenario(DFS_CHECKPOINT_EVERY="30")
async def test_reads_go_on_if_the_disk_is_too_full_to_adopt_the_commit(scene: Scene) -> None:
    await cut_power_during_a_sync(scene)
    with patch.object(Applier, "flush", side_effect=lmdb.DiskError("No space left on device")):
        scene.namenode.disk.free_bytes = 0
        scene.namenode.start()
        starts = scene.namenode.starts
        await require_open(scene, "acknowledged", is_restored=False)
        await sleep(20)
        await require_open(scene, "acknowledged", is_restored=False)
    scene.namenode.disk.free_bytes = None
    await make(scene, "later")
    await sleep(20)
    await require_open(scene, "acknowledged", "later", is_restored=False)
    assert scene.namenode.starts == starts
    await require_restored(scene, "acknowledged", "later")
