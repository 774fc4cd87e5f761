"""Schedules survive failovers and stuck mounts."""

from __future__ import annotations

from asyncio import sleep

import pytest

from dfslib.model import ROOT
from tests.simulation.cluster.test_health import until
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.metadata.test_group import members
from tests.simulation.trials.own_directories import Program


async def snapshots(scene, field="kind", server=None, path="/"):
    answer = await scene.call("GET", f"/snapshots{path}?sizes=true", server=server)
    return [one[field] for one in answer.json()["snapshots"]]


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
    assert await snapshots(scene) == ["monthly", "monthly", "auto"]


@scenario(1, namenodes=3)
async def test_a_new_leader_repeats_no_scheduled_snapshot(scene):
    leader, other, _ = await members(scene)
    await scene.write("/team/file", b"content")
    await scene.call("PUT", "/schedules/team?monthly=5")
    await sleep(4)
    scene.kill(leader)
    await sleep(15)
    assert await snapshots(scene, server=other) == ["monthly"]
