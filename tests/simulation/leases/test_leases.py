"""Others wait for a mount that holds a directory until its session ends, and only in that directory."""

import os
from asyncio import create_task, sleep
from functools import partial
from unittest.mock import patch

import pytest

from dfslib.errors import Exists, NotEmpty
from dfslib.model import ROOT
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.vfs.writeback import exclusive_leases
from dfslib.vfs.writeback.exclusive_leases import ExclusiveLeases
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.leases.test_own_directories import own_directory, remove_untold
from tests.simulation.metadata.test_group import members
from tests.simulation.mounts.test_opens import restart
from tests.simulation.trials.own_directories import Program
from tests.stale import again_where_stale

pytestmark = pytest.mark.slow


async def listed(scene, mount):
    return next(
        one for one in (await scene.call("GET", "/cluster/mounts")).json()["mounts"] if one["name"] == mount.name
    )


async def seconds_for(scene, work):
    began_s = scene.world.loop.time()
    await work
    return scene.world.loop.time() - began_s


@scenario(1)
async def test_a_program_waits_longer_than_its_timeout_for_a_paused_mount(scene):
    own, other, directory = await own_directory(scene)
    await Program(scene.world, own, directory).make(b"lock", 1)
    own.pause(55)
    with pytest.raises(Exists):
        await again_where_stale(lambda: Program(scene.world, other, directory).make(b"lock", 2))
    assert not (await listed(scene, own))["evicted"]


@scenario(1)
async def test_http_is_refused_after_ten_seconds_with_the_name_of_the_mount(scene):
    own, _ = await remove_untold(scene)
    began_s = scene.world.loop.time()
    answer = await scene.call("GET", "/fs/own/3")
    assert (answer.status, answer.headers["retry-after"]) == (503, "1")
    assert own.name.encode() in answer.body
    assert 9.5 < scene.world.loop.time() - began_s < 11
    assert (await listed(scene, own))["blocking_s"] > 9
    assert any("others are waiting for a mount" in line and own.name in line for line in scene.world.warnings)


@scenario(1)
async def test_other_directories_do_not_wait(scene):
    await scene.write("/else/full/file", b"text")
    own, other, _ = await own_directory(scene)
    scene.cluster.cut_off(own)
    await sleep(2)  # its read leases run out

    async def elsewhere():
        top = (await scene.world.run(other.process, other.vfs.lookup(caller(), ROOT, b"else"))).ino
        with pytest.raises(NotEmpty):
            await scene.world.run(other.process, other.vfs.rmdir(caller(), top, b"full"))
        assert await scene.read("/else/full/../full/file") == b"text"
        assert (await scene.call("GET", "/fs/else?archive=tar")).status == 200
        assert b"text" in (await scene.call("POST", "/batch", b'{"files": [{"path": "/else/full/file"}]}')).body

    assert await seconds_for(scene, elsewhere()) < 2
    assert (await listed(scene, own))["directories"] == 1


@scenario(1)
async def test_a_batch_has_what_a_mount_has_not_flushed(scene):
    own, _, directory = await own_directory(scene)
    scene.cluster.cut_off(own)
    await scene.world.run(own.process, own.vfs.rename(caller(), directory, b"0", directory, b"new", 0))
    scene.world.later(3, scene.world.network.mend)
    assert (await scene.call("POST", "/batch", b'{"files": [{"path": "/own/new"}]}')).status == 200


@scenario(1)
async def test_nobody_waits_for_an_idle_lease_of_a_dead_host(scene):
    own, _, _ = await own_directory(scene)
    await sleep(2.5)
    own.kill(silently=True, away_s=1000)
    restart(scene)
    await scene.until(scene.all_alive, "the namenode is back")
    assert await seconds_for(scene, scene.write("/own/new", b"")) < 2


@scenario(1)
async def test_a_busy_mount_keeps_an_unused_lease_for_five_seconds(scene):
    own, _, directory = await own_directory(scene)
    busy = await scene.world.run(own.process, own.vfs.mkdir(caller(), directory, b"busy", 0o755))
    held = []
    for number in range(28):
        await Program(scene.world, own, busy.ino).make(b"%d" % number, 1)
        await sleep(0.25)
        held.append((await listed(scene, own))["directories"])
    assert (held[14], held[-1]) == (2, 1)


async def require_that_only_its_directory_waits(scene, own, server):
    assert (await scene.call("PUT", "/fs/else/file?parents=true", b"", server=server)).status in (200, 201)
    assert (await scene.call("GET", "/fs/own/3", server=server)).status == 503
    scene.world.network.mend()
    assert (await scene.call("GET", "/fs/own/3", server=server)).status == 404
    assert not own.vfs._writeback.losses


@scenario(1)
async def test_a_lease_survives_a_restart(scene):
    await scene.write("/else/file", b"")
    own, _ = await remove_untold(scene)
    restart(scene)
    await scene.until(scene.all_alive, "the namenode is back")
    await require_that_only_its_directory_waits(scene, own, scene.namenode)


@scenario(1, namenodes=3)
async def test_a_lease_survives_a_failover(scene):
    first, *_ = await members(scene)
    await scene.write("/else/file", b"")
    own, _ = await remove_untold(scene)
    first.kill(away_s=1)
    leader, *_ = await members(scene)
    await require_that_only_its_directory_waits(scene, own, leader)


@scenario(1)
async def test_the_lease_of_a_new_subdirectory_survives_a_restart(scene):
    own, _, directory = await own_directory(scene)
    below = (await scene.world.run(own.process, own.vfs.mkdir(caller(), directory, b"below", 0o777))).ino
    await scene.call("GET", "/fs/own/0")  # the mount returns the parent
    scene.cluster.cut_off(own)
    await Program(scene.world, own, below).make(b"new", 1)
    restart(scene)
    await scene.until(scene.all_alive, "the namenode is back")
    assert (await scene.call("GET", "/fs/own/below/new")).status == 503


@scenario(1)
async def test_a_removal_is_in_time_after_a_restart_although_others_wrote_the_open_file(scene):
    own, other, directory = await own_directory(scene)
    file = await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"3"))
    opened = await scene.world.run(other.process, other.vfs.open(caller(), file.ino, os.O_WRONLY))
    await sleep(3)
    for name in (b"a", b"b", b"c"):
        await Program(scene.world, own, directory).make(name, 1)
        await sleep(0.2)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).remove(b"3")
    await scene.world.run(other.process, other.vfs.write(caller(), opened.handle, 0, b"new", append=False))
    await scene.world.run(other.process, other.vfs.fsync(opened.handle, data_only=False))
    restart(scene)
    await scene.until(scene.all_alive, "the namenode is back")
    await require_that_only_its_directory_waits(scene, own, scene.namenode)


@scenario(1)
async def test_nobody_waits_for_a_mount_whose_watchdog_reports_its_death(scene):
    own, other, directory = await own_directory(scene)
    own.kill(silently=False, away_s=1000)
    assert await seconds_for(scene, Program(scene.world, other, directory).make(b"new", 2)) < 1


@scenario(1)
async def test_an_operator_evicts_a_mount(scene):
    own, _ = await remove_untold(scene)
    asking = create_task(scene.call("GET", "/fs/own/3"))
    assert (await scene.call("POST", "/cluster/evict?mount=nobody")).status == 404
    assert (await scene.call("POST", f"/cluster/evict?mount={own.name}")).status == 200
    assert (await asking).status == 200
    shown = await listed(scene, own)
    assert (shown["connected"], shown["evicted"], shown["fences"]) == (False, "by an operator", 1)
    scene.world.network.mend()
    await sleep(15)
    assert (await scene.call("GET", "/fs/own/3")).status == 404
    assert (await listed(scene, own))["connected"]


@scenario(1, DFS_SESSION_GRACE="20")
async def test_a_connected_mount_that_ignores_a_recall_is_evicted(scene):
    own, other, directory = await own_directory(scene)
    with (
        patch.object(ExclusiveLeases, "release", lambda *_: create_task(sleep(0))),
        patch.object(exclusive_leases, "_IDLE_S", 1000),
    ):
        assert 19 < await seconds_for(scene, Program(scene.world, other, directory).make(b"new", 2)) < 23
    assert "recall" in (await listed(scene, own))["evicted"]


@scenario(1, DFS_SESSION_GRACE="20")
async def test_time_in_which_the_namenode_stands_still_counts_against_no_mount(scene):
    own, _ = await remove_untold(scene)
    assert (await scene.call("GET", "/fs/own/3")).status == 503
    scene.namenode.process.pause()
    await sleep(100)
    scene.namenode.process.resume()
    await sleep(2)
    scene.world.network.mend()
    assert (await scene.call("GET", "/fs/own/3")).status == 404
    assert not (await listed(scene, own))["evicted"]


@scenario(2)
async def test_writes_survive_a_power_cut_a_second_later_without_any_call(scene):
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()
    await sleep(5 + scene.world.chance.random())
    files = {"small-open": b"a" * 100, "small": b"b" * 100, "large-open": b"c" * 300_000, "large": b"d" * 300_000}

    async def write(vfs):
        for name, data in files.items():
            _, opened = await vfs.create(caller(), ROOT, name.encode(), 0o644, os.O_WRONLY | os.O_CREAT)
            await vfs.write(caller(), opened.handle, 0, data, append=False)
            if not name.endswith("open"):
                await close(vfs, opened.handle)

    await scene.world.run(mount.process, write(mount.vfs))
    await sleep(1.2)
    mount.kill(silently=True, away_s=1000)
    for server in scene.cluster.servers:
        server.kill(loses_power=True, away_s=1)
    await sleep(1)
    await scene.until(scene.all_back, "all are back")
    await scene.call("POST", f"/cluster/evict?mount={mount.name}")
    for name, data in files.items():
        assert await scene.read(f"/{name}") == data, name


@scenario(1)
async def test_nothing_is_changed_locally_under_an_idle_lease(scene):
    own, other, directory = await own_directory(scene)
    file = await scene.world.run(own.process, own.vfs.lookup(caller(), directory, b"3"))
    await sleep(2)
    await scene.world.run(own.process, own.vfs.statfs(ROOT))  # which renews its read leases
    scene.cluster.cut_off(own)
    program = Program(scene.world, own, directory)
    assert await program.owner(b"3") == 1
    changes = [
        create_task(program.make(b"new", 1)),
        create_task(scene.world.run(own.process, own.vfs.setattr(caller(), file.ino, AttrUpdate(mode=0o600), None))),
    ]
    assert await seconds_for(scene, Program(scene.world, other, directory).make(b"new", 2)) < 3
    assert not any(one.done() for one in changes)
    scene.world.network.mend()
    with pytest.raises(Exists):
        await changes[0]
    assert (await changes[1]).mode == 0o600


@scenario(1)
async def test_a_resumed_lease_survives_a_restart(scene):
    await scene.write("/else/file", b"")
    own, _, directory = await own_directory(scene)
    await sleep(3)
    assert (await listed(scene, own))["directories"] == 0
    await Program(scene.world, own, directory).make(b"again", 1)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).remove(b"3")
    restart(scene)
    await scene.until(scene.all_alive, "the namenode is back")
    await require_that_only_its_directory_waits(scene, own, scene.namenode)


@scenario(1)
async def test_an_idle_subdirectory_is_removed_and_renamed_locally(scene):
    own, _, directory = await own_directory(scene)
    run, vfs = partial(scene.world.run, own.process), own.vfs
    for name in (b"removed", b"renamed"):
        await run(vfs.mkdir(caller(), directory, name, 0o755))
    await sleep(3)
    assert (await listed(scene, own))["directories"] == 0
    completed = vfs._writeback.completed
    await run(vfs.rmdir(caller(), directory, b"removed"))
    await run(vfs.rename(caller(), directory, b"renamed", directory, b"new", 0))
    assert vfs._writeback.completed == completed + 2
    for name, status in (("removed", 404), ("renamed", 404), ("new", 200)):
        assert (await scene.call("GET", f"/fs/own/{name}")).status == status
