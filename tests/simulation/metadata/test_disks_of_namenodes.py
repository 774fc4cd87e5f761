"""A group in which the disks of namenodes are full, or hang, or in which the leader can open no file."""

from __future__ import annotations

import errno
import shutil
import tempfile
from asyncio import create_task, sleep, timeout
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

from dfslib.model import ROOT
from dfslib.namenode.replication.group import disk_watch
from dfslib.namenode.replication.group.disk_watch import HANGS_S
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_group import change, leave_under_changes, members, upload
from tests.simulation.trials.own_directories import Program
from tests.stale import again_where_stale

HANGING = 1e12
"""A slowness with which no sync ends."""


async def status_of_a_change(scene: Scene, server: Server) -> int:
    return (await scene.call("POST", f"/fs/{scene.world.loop.time()}?op=mkdir", server=server)).status


@scenario(namenodes=3)
async def test_mounts_notice_nothing_of_a_leader_whose_disk_is_full(scene: Scene) -> None:
    for number, completes in enumerate((False, True)):
        leader, other, _ = await members(scene)
        mount = Mount(scene.world, number, completes=completes)
        await mount.start()
        directory = await scene.world.run(mount.process, mount.vfs.mkdir(caller(), ROOT, b"%d" % number, 0o777))
        program = Program(scene.world, mount, directory.ino)
        async with timeout(10):
            for name in range(20):
                leader.disk.is_full = name >= 5
                await again_where_stale(partial(program.make, b"%d" % name, 1))
                await sleep(0.1)
        for name in range(20):
            assert (await scene.call("HEAD", f"/fs/{number}/{name}", server=other)).status == 200
        leader.disk.is_full = False
        await sleep(5)


@scenario(namenodes=5)
async def test_who_is_elected_with_a_full_disk_gives_way_to_one_that_has_room(scene: Scene) -> None:
    leader, full, also_full, other, _ = await members(scene)
    full.disk.is_full = also_full.disk.is_full = True
    process = also_full.process
    assert await change(scene, leader, "transfer", full) == 204
    await sleep(10)
    assert await status_of_a_change(scene, other) == 201
    assert process.is_alive
    assert await scene.all_alive()


@scenario(namenodes=3)
async def test_a_full_leader_serves_readers_until_the_others_can_do_without_it(scene: Scene) -> None:
    leader, full, _ = await members(scene)
    await scene.write("/file", b"content")
    process = leader.process
    leader.disk.is_full = full.disk.is_full = True
    assert await status_of_a_change(scene, leader) == 507
    await sleep(10)
    assert (await scene.read("/file"), process.is_alive) == (b"content", True)
    full.disk.is_full = False
    await sleep(5)
    assert await status_of_a_change(scene, full) == 201


@scenario(namenodes=3)
async def test_a_mount_goes_on_beside_a_leader_whose_disk_hangs(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    leader.disk.slowness = HANGING
    async with timeout(HANGS_S + 10):
        while other.follows(leader):
            name = b"%f" % scene.world.loop.time()
            await scene.world.run(mount.process, mount.vfs.mkdir(caller(), ROOT, name, 0o777))
            await sleep(0.1)
    assert await status_of_a_change(scene, other) == 201


@scenario(namenodes=3)
async def test_a_full_leader_does_not_count_on_a_follower_whose_disk_hangs(scene: Scene) -> None:
    leader, hanging, other = await members(scene)
    leader.disk.is_full, hanging.disk.slowness = True, HANGING
    await sleep(10)
    assert await status_of_a_change(scene, other) == 507


@scenario(namenodes=3, DFS_STOP_TIMEOUT="30")
async def test_a_leader_that_has_waited_for_an_upload_looks_again_who_is_there(scene: Scene) -> None:
    leader, lost, _ = await members(scene)
    process = leader.process

    def free_bytes(folder: Path, _: object) -> int:
        return 30 << 20 if folder.is_relative_to(leader.folder) else 1 << 30

    uploading = create_task(upload(scene, "/long", leader, 10))
    await sleep(1)
    with patch.object(disk_watch, "free_bytes", free_bytes):
        await sleep(1)
        assert any("handing over leadership" in line for line in scene.world.warnings)
        scene.kill(lost)
        await uploading
        await sleep(5)
        assert (process.is_alive, await status_of_a_change(scene, leader)) == (True, 201)


@contextmanager
def without_descriptors(server: Server) -> Iterator[None]:
    """Its present process can open no file to probe its disk, and no connection to ask the others."""
    process, make = server.process, tempfile.TemporaryFile

    def opened(*, dir: Path, **options: Any) -> Any:
        if server.process is process and dir.is_relative_to(server.folder):
            raise OSError(errno.EMFILE, "Too many open files")
        return make(dir=dir, **options)

    with (
        patch.object(tempfile, "TemporaryFile", opened),
        patch.object(disk_watch, "_free_bytes_of", AsyncMock(return_value=0)),
    ):
        yield


@scenario(namenodes=3)
async def test_a_leader_that_stays_without_descriptors_begins_anew(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    process = leader.process
    for _round in range(3):
        with without_descriptors(leader):
            await sleep(5)
        await sleep(5)
    assert process.is_alive, "a lack that passes is no reason"
    with without_descriptors(leader):
        for _change in range(200):
            assert await status_of_a_change(scene, other) == 201
            await sleep(0.1)
    assert not process.is_alive
    assert (await members(scene))[0] is not leader
    assert await status_of_a_change(scene, leader) == 201


@scenario(namenodes=3)
async def test_no_change_is_in_doubt_as_a_leader_without_descriptors_ends(scene: Scene) -> None:
    for _round in range(3):
        leader, *others = await members(scene)
        with without_descriptors(leader), patch.multiple(disk_watch, _LACKS_MAX=1, _FRESH_S=0):
            async with timeout(10):
                await leave_under_changes(scene, leader, others, sleep(0))  # it leaves by itself


@scenario(namenodes=3)
async def test_a_namenode_leads_whose_disk_has_failed_a_probe_long_ago(scene: Scene) -> None:
    leader, mended, _ = await members(scene)
    with patch.object(tempfile, "TemporaryFile", side_effect=OSError(errno.EDQUOT, "Disk quota exceeded")):
        await scene.call("GET", "/healthz?ready&room", server=mended)
    await sleep(20)
    assert await change(scene, leader, "transfer", mended) == 204
    await sleep(5)
    assert mended.leads
    assert not any("disk is unhealthy" in line for line in scene.world.warnings)


@scenario(namenodes=3)
async def test_a_follower_whose_folder_is_deleted_makes_no_majority(scene: Scene) -> None:
    leader, bereft, other = await members(scene)
    scene.kill(other)
    await sleep(1)
    shutil.rmtree(bereft.folder / "db")
    assert await status_of_a_change(scene, leader) in (502, 503)
