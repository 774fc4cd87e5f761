"""Automatic snapshots give way to writes, and schedules survive failovers and stuck mounts."""

from __future__ import annotations

from asyncio import Event, gather, sleep

import pytest

from dfslib.model import ROOT
from dfslib.wire import session as wire
from tests.simulation.blocks.test_full_datanodes import write
from tests.simulation.cluster.test_health import codes, metric, until
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.metadata.test_group import members
from tests.simulation.trials.own_directories import Program

MIB = 1 << 20


def content(mib):
    return bytes(range(256)) * int(mib * 4096)


async def with_disks(scene, *mibs):
    for datanode, mib in zip(scene.datanodes, mibs, strict=True):
        datanode.disk.size_bytes = mib * MIB
    await sleep(3)


async def delete_tree(scene, name, mib):
    await scene.write(f"/{name}/file", content(mib))
    assert (await scene.call("DELETE", f"/fs/{name}?recursive=true")).status == 204


async def snapshots(scene, field="kind", server=None, path="/"):
    answer = await scene.call("GET", f"/snapshots{path}?sizes=true", server=server)
    return [one[field] for one in answer.json()["snapshots"]]


async def df(scene, field):
    return round((await scene.call("GET", "/cluster/df")).json()[field] / MIB)


@scenario(2, DFS_GARBAGE_DELAY="3600")
async def test_a_write_waits_for_the_space_of_the_oldest_snapshots_that_hold_any(scene):
    await with_disks(scene, 20, 20)
    for name, mib in (("empty", 0), ("old", 8), ("new", 6)):
        await delete_tree(scene, name, mib)
        await sleep(3)  # a snapshot also holds the trees that are still being freed
    await sleep(7)
    empty, _, new = await snapshots(scene, "id")
    assert await snapshots(scene, "frees") == [0, 8 * MIB, 6 * MIB]
    assert (await df(scene, "available"), await df(scene, "snapshot_bytes")) == (20, 14)
    assert await metric(scene, "dfs_snapshot_bytes") == 14 * MIB
    assert (await scene.call("POST", f"/fs/large?op=upload&size={18 * MIB}")).status == 201
    assert (await scene.call("POST", f"/fs/large?op=upload&size={22 * MIB}")).status == 507
    await sleep(10)
    assert len(await snapshots(scene)) == 3, "an announced size deletes nothing"
    await scene.write("/large", content(10))
    await sleep(20)
    assert await snapshots(scene, "id") == [empty, new]
    assert await df(scene, "available") == 10
    assert await scene.is_healthy()


@scenario(2, DFS_GARBAGE_DELAY="3600")
async def test_a_mount_fills_a_cluster_that_only_history_had_filled(scene):
    await with_disks(scene, 12, 12)
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    await delete_tree(scene, "old", 9)
    await sleep(10)
    await scene.world.run(mount.process, write(mount.vfs, "large", content(8)))
    assert await scene.read("/large") == content(8)
    assert await snapshots(scene) == []


@scenario(2, DFS_GARBAGE_DELAY="3600")
async def test_on_a_full_cluster_a_delete_frees_its_space_without_a_write(scene):
    await with_disks(scene, 10, 10)
    await scene.write("/stays", content(5))
    await delete_tree(scene, "old", 4.5)
    await sleep(25)
    assert [(await scene.node(one)).free // MIB for one in scene.datanodes] == [4, 4]
    await until(scene)


@scenario(2)
async def test_history_that_would_free_nothing_stays_on_a_full_cluster(scene):
    await with_disks(scene, 10, 10)
    await scene.write("/old/copied", content(5))
    await scene.write("/old/named", content(4.5))
    await scene.call("POST", "/fs/old/copied?op=copy&to=/copy")
    await scene.call("POST", "/snapshots/?name=kept")
    await scene.call("DELETE", "/fs/old?recursive=true")
    await sleep(15)
    assert await snapshots(scene, "frees") == [0, 0]
    assert await df(scene, "available") == 0
    assert (await scene.call("PUT", "/fs/more", content(1))).status == 507
    assert await snapshots(scene) == ["named", "delete"]
    assert "datanodes_full" in await codes(scene)


async def cut_down(scene, name, mib, kept_mib):
    """Write a file of one block, and shrink it while an automatic snapshot holds all of it."""
    await scene.write(f"/{name}", content(mib))
    await delete_tree(scene, "nothing", 0)
    assert (await scene.call("POST", f"/fs/{name}?op=truncate&size={kept_mib * MIB}")).status < 300


@scenario(1)
async def test_space_that_compaction_cannot_free_is_not_promised_and_costs_no_history(scene):
    await with_disks(scene, 22)
    await cut_down(scene, "large", 20, 8)
    await sleep(20)
    assert await df(scene, "available") == 2
    assert await snapshots(scene) == ["delete"]


@scenario(1)
async def test_a_compaction_that_lacks_space_does_not_keep_snapshots_from_giving_way(scene):
    await with_disks(scene, 29)
    await scene.write("/old/file", content(5))
    await scene.call("DELETE", "/fs/old?recursive=true")
    await scene.write("/large", content(20))
    assert (await scene.call("POST", f"/fs/large?op=truncate&size={6 * MIB}")).status < 300
    await sleep(10)
    await scene.write("/more", content(6))


@scenario(1)
async def test_compaction_moves_as_much_as_fits(scene):
    await with_disks(scene, 35)
    for name in "abc":
        await scene.write(f"/{name}", content(10))
    await delete_tree(scene, "nothing", 0)
    for name in "abc":
        assert (await scene.call("POST", f"/fs/{name}?op=truncate&size={3 * MIB}")).status < 300
    await sleep(10)
    assert await df(scene, "available") == 26
    await scene.write("/more", content(8))


@scenario(1)
async def test_requests_for_blocks_that_fit_cost_no_history(scene):
    await with_disks(scene, 100)
    await delete_tree(scene, "old", 5)
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    await sleep(10)
    request = wire.Allocate(wire.NOTHING, full=[(await scene.node(scene.datanodes[0])).id], size_bytes=32 * MIB)

    async def allocate():
        await gather(*(mount.vfs._session.ask(request) for _ in range(8)), return_exceptions=True)

    for _ in range(5):
        await scene.world.run(mount.process, allocate())
    assert await snapshots(scene) == ["delete"]


@scenario(1)
async def test_blocks_that_are_allocated_but_not_written_cost_no_history(scene):
    await with_disks(scene, 20)
    await delete_tree(scene, "old", 5)
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    await sleep(10)
    for full in ([], [(await scene.node(scene.datanodes[0])).id]):
        request = wire.Allocate(wire.NOTHING, count=64, full=full)
        await scene.world.run(mount.process, mount.vfs._session.call(request))
    assert await snapshots(scene) == ["delete"]


async def stall_uploads(scene):
    """Start uploads of unknown size that stop after their first bytes, and check that the history stays."""
    await delete_tree(scene, "old", 5)
    await sleep(10)
    resumed = Event()

    async def body():
        yield content(0.25)
        await resumed.wait()

    uploads = gather(*(scene.call("PUT", f"/fs/{number}", body()) for number in range(6)))
    await sleep(15)
    resumed.set()
    assert {answer.status for answer in await uploads} == {201}
    assert await snapshots(scene) == ["delete"]


@scenario(2)
async def test_stalled_uploads_cost_no_history(scene):
    await with_disks(scene, 20, 20)
    await stall_uploads(scene)


@scenario(2, DFS_REPLICATION="1")
async def test_stalled_uploads_cost_no_history_if_each_needs_a_place(scene):
    await with_disks(scene, 20, 20)
    await stall_uploads(scene)


@scenario(2, DFS_REPLICATION="1", DFS_GARBAGE_DELAY="3600")
async def test_an_upload_gets_the_space_of_history_on_all_datanodes(scene):
    await with_disks(scene, 12, 12)
    for name in "abcdef":
        await delete_tree(scene, name, 2)
        await sleep(3)
    await sleep(7)
    await scene.write("/large", content(18))
    assert await scene.read("/large") == content(18)


@scenario(1, DFS_GARBAGE_DELAY="3600")
async def test_a_block_that_a_datanode_refuses_costs_only_the_history_that_it_needs(scene):
    await with_disks(scene, 24)
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    for name in ("old", "new"):
        await delete_tree(scene, name, 10)
        await sleep(3)
    await sleep(7)
    _, new = await snapshots(scene, "id")
    await scene.world.run(mount.process, write(mount.vfs, "large", content(6)))
    assert await snapshots(scene, "id") == [new]


async def with_history_in_parts(scene):
    await with_disks(scene, 100, 100)
    for name in "abcd":
        await delete_tree(scene, name, 22)
        await sleep(3)
    await sleep(7)


@pytest.mark.slow
@scenario(2, DFS_GARBAGE_DELAY="3600")
async def test_concurrent_uploads_get_all_the_space_of_history(scene):
    await with_history_in_parts(scene)
    await gather(*(scene.write(f"/{number}", content(10)) for number in range(8)))


@pytest.mark.slow
@scenario(2, DFS_GARBAGE_DELAY="3600")
async def test_concurrent_writes_on_a_mount_get_all_the_space_of_history(scene):
    await with_history_in_parts(scene)
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    await gather(*(scene.world.start(mount.process, write(mount.vfs, name, content(14))) for name in "uvwxyz"))


@scenario(3)
async def test_history_on_one_small_disk_costs_new_files_no_replica(scene):
    await with_disks(scene, 5, 40, 40)
    await delete_tree(scene, "old", 4.9)
    await sleep(20)
    await scene.write("/more", content(2))
    await sleep(2)
    assert [(await scene.node(one)).used // MIB for one in scene.datanodes] == [2, 2, 2]
    await until(scene)


@scenario(3)
async def test_a_disk_that_is_too_small_for_the_live_files_is_reported_and_costs_no_history(scene):
    await with_disks(scene, 5, 40, 40)
    await scene.write("/old/file", content(4.6))
    await scene.write("/stays", content(10))
    await scene.call("DELETE", "/fs/old?recursive=true")
    await sleep(30)
    assert await snapshots(scene) == ["delete"]
    assert "datanodes_nearly_full" in await codes(scene)


@scenario(3, DFS_REPLICATION="2", DFS_MIN_REPLICAS="1")
async def test_a_full_disk_that_no_replica_needs_costs_no_history(scene):
    await with_disks(scene, 5, 40, 40)
    await scene.call("PUT", "/fs/old/file?parents=true&replication=3", content(4.9))
    await scene.call("DELETE", "/fs/old?recursive=true")
    await sleep(20)
    assert (await scene.node(scene.datanodes[0])).free < MIB
    assert await snapshots(scene) == ["delete"]


@scenario(1, namenodes=3)
async def test_a_followers_low_disk_costs_history_until_it_has_space_or_stops(scene):
    follower = next(one for one in (await members(scene))[1:] if one is not scene.namenode)
    await delete_tree(scene, "old", 0)
    await sleep(7)
    assert await snapshots(scene) == ["delete"]
    follower.disk.free_bytes = 100 * MIB
    await sleep(7)
    await delete_tree(scene, "new", 0)
    assert await snapshots(scene) == []
    scene.kill(follower)
    await sleep(7)
    await delete_tree(scene, "last", 0)
    assert await snapshots(scene) == ["delete"]


@pytest.mark.slow
@scenario(1)
async def test_a_stuck_mount_delays_only_its_own_schedule(scene):
    await scene.write("/own/a/b/file", b"content")
    own, directory = Mount(scene.world, 4, completes=True), ROOT
    await own.start()
    for name in (b"own", b"a", b"b"):
        directory = (await scene.world.run(own.process, own.vfs.lookup(caller(), directory, name))).ino
    directory = (await scene.world.run(own.process, own.vfs.mkdir(caller(), directory, b"c", 0o777))).ino
    await scene.write("/other/file", b"content")
    await scene.call("POST", "/snapshots/other?name=brief&ttl=3")
    for name in (b"0", b"1", b"2", b"3", b"4", b"last"):
        await sleep(0.2)
        await Program(scene.world, own, directory).make(name, 1)
    own.pause(20)
    for path in ("own", "other"):
        assert (await scene.call("PUT", f"/schedules/{path}?monthly=2")).status == 204
    await sleep(10)
    assert await snapshots(scene, path="/other") == ["monthly"]
    assert await snapshots(scene, path="/own") == []
    await sleep(50)
    name = (await snapshots(scene, "name"))[1]
    assert (await scene.call("HEAD", f"/fs/own/.snapshots/{name}/a/b/c/last")).status == 200
    await scene.call("DELETE", "/fs/other?recursive=true")
    await until(scene, "snapshots_overdue")
    await scene.call("DELETE", "/schedules/other")
    await until(scene)
    await sleep(300)
    assert await snapshots(scene) == ["monthly", "monthly", "delete", "auto"]


@scenario(1, namenodes=3)
async def test_a_new_leader_repeats_no_scheduled_snapshot(scene):
    leader, other, _ = await members(scene)
    await scene.write("/team/file", b"content")
    await scene.call("PUT", "/schedules/team?monthly=5")
    await sleep(4)
    scene.kill(leader)
    await sleep(15)
    assert await snapshots(scene, server=other) == ["monthly"]


@scenario(1)
async def test_waiting_writes_share_the_space_that_compaction_needs(scene):
    await with_disks(scene, 40)
    for name in "abc":
        await delete_tree(scene, name, 4)
        await sleep(3)
    await cut_down(scene, "large", 20, 8)
    await sleep(10)
    oldest, *newer = await snapshots(scene, "id")
    answers = await gather(*(scene.call("POST", f"/fs/{number}?op=upload&size=1000") for number in range(8)))
    assert {answer.status for answer in answers} == {201}
    assert await snapshots(scene, "id") == [oldest, *newer], "an announced size deletes nothing"
    await gather(*(scene.write(f"/{number}", content(0.25)) for number in range(8)))
    assert await snapshots(scene, "id") == newer
