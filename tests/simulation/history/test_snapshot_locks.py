"""Locks outlast wrong clocks, restarts, failovers, full disks and drains."""

from __future__ import annotations

from asyncio import sleep

import pytest

from tests.simulation.cluster.test_clocks import jump
from tests.simulation.harness.scenario import scenario
from tests.simulation.history.test_space import content, with_disks

YEAR_S = 365 * 86400


async def delete(scene):
    return (await scene.call("DELETE", "/snapshots/team?name=v")).status


async def outlasts_a_wrong_clock(scene):
    await scene.write("/team/file", b"kept")
    assert (await scene.call("POST", "/snapshots/team?name=v&lock=60")).status == 201
    jump(scene, YEAR_S)
    await sleep(10)
    assert await delete(scene) == 403
    leader = next((one for one in scene.cluster.namenodes if scene.cluster.is_group and one.leads), scene.namenode)
    scene.kill(leader)
    await sleep(10)
    leader.start()
    await sleep(30)
    assert await delete(scene) == 403
    jump(scene, -YEAR_S)
    await sleep(35)
    assert await delete(scene) == 204


@pytest.mark.slow
@scenario(1)
async def test_a_lock_ends_on_time_after_a_restart_with_a_wrong_clock(scene):
    await outlasts_a_wrong_clock(scene)


@pytest.mark.slow
@scenario(1, namenodes=3)
async def test_a_lock_ends_on_time_after_a_failover_with_a_wrong_clock(scene):
    await outlasts_a_wrong_clock(scene)


@pytest.mark.slow
@scenario(3)
async def test_a_locked_automatic_snapshot_survives_full_disks_and_drains(scene):
    await with_disks(scene, 10, 10, 10)
    await scene.write("/file", content(6))
    await sleep(310)
    (name,) = [one["name"] for one in (await scene.call("GET", "/snapshots/")).json()["snapshots"]]
    assert (await scene.call("PUT", f"/snapshots/?name={name}&lock=86400")).status == 200
    await scene.call("DELETE", "/fs/file")
    await sleep(10)
    assert (await scene.call("PUT", "/fs/more", content(6))).status == 507
    for option, wait_s in (("force", 90), ("cancel", 3)):
        for node in (await scene.status()).nodes:
            assert (await scene.call("POST", f"/cluster/drain?node={node.id}&{option}=true")).status == 200
        await sleep(wait_s)
    assert await scene.read(f"/.snapshots/{name}/file") == content(6)
