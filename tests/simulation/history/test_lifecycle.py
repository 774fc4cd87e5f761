"""Lifecycle rules and retentions go on after a failover, and a wrong clock ends nothing early."""

from __future__ import annotations

import json
import time
from asyncio import sleep

import pytest

from dfslib.model import ROOT
from tests.simulation.cluster.test_clocks import jump
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.history.test_mount_versions import create
from tests.simulation.history.test_space import content, with_disks

DAY_S = 86400


async def configure(scene, method, **config):
    answer = await scene.call(method, "/cluster/s3/buckets/logs", json.dumps(config).encode())
    assert answer.status in (200, 201), answer


async def listed(scene):
    return [one["name"] for one in (await scene.call("GET", "/fs/buckets/logs")).json()["entries"]]


async def fail_over(scene):
    leader = next(one for one in scene.cluster.namenodes if one.leads)
    scene.kill(leader)
    await sleep(10)
    leader.start()
    await sleep(10)


async def write_on(mount, name):
    directory = ROOT
    for step in (b"buckets", b"logs"):
        directory = (await mount.vfs.lookup(caller(), directory, step)).ino
        mount.kernel.used.add(directory)
    await create(mount.vfs, directory, name, b"data")
    await sleep(10)


@pytest.mark.slow
@scenario(1, namenodes=3)
async def test_files_expire_on_time_across_failovers_and_a_wrong_clock(scene):
    rules = {"rules": [{"prefix": "tmp", "days": 1}, {"days": 30}]}
    await configure(scene, "PUT", lifecycle=rules)
    for name in ("kept", *(f"tmp{number}" for number in range(60))):
        await scene.write(f"/buckets/logs/{name}", b"data")
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()
    await scene.world.run(mount.process, write_on(mount, b"tmp-mounted"))
    jump(scene, int(2 * DAY_S - time.time() % DAY_S) - 60)
    await configure(scene, "PATCH", lifecycle=rules | {"transition_minimum": "varies_by_storage_class"})
    await fail_over(scene)  # before the walk has begun
    await sleep(30)
    assert len(await listed(scene)) == 62
    await sleep(10)
    await fail_over(scene)  # at midnight
    await sleep(20)
    assert await listed(scene) == ["kept"]
    jump(scene, 365 * DAY_S)
    await fail_over(scene)
    assert await listed(scene) == ["kept"]
    assert (await scene.check()).problems == []


@pytest.mark.slow
@scenario(1, namenodes=3)
async def test_a_retention_outlasts_a_failover_with_a_wrong_clock(scene):
    await configure(scene, "PUT", versioning="Enabled", object_lock={"mode": "COMPLIANCE", "days": 1})
    await scene.write("/buckets/logs/file", b"retained")
    assert (await scene.call("DELETE", "/fs/buckets/logs/file")).status == 204
    jump(scene, 365 * DAY_S)
    await fail_over(scene)
    await sleep(70)
    assert (await scene.call("DELETE", "/history/buckets/logs/file")).status == 403
    assert (await scene.call("POST", "/history/buckets/logs/file?op=restore")).status == 200
    assert await scene.read("/buckets/logs/file") == b"retained"


@pytest.mark.slow
@scenario(1)
async def test_a_retained_version_does_not_give_way_when_the_disks_are_full(scene):
    await with_disks(scene, 10)
    await configure(scene, "PUT", versioning="Enabled", object_lock={"mode": "COMPLIANCE", "days": 1})
    await scene.write("/buckets/logs/file", content(6))
    await sleep(310)  # an automatic snapshot has it too
    assert (await scene.call("DELETE", "/fs/buckets/logs/file")).status == 204
    await sleep(10)
    assert (await scene.call("PUT", "/fs/more", content(6))).status == 507
    await sleep(70)
    assert (await scene.call("POST", "/history/buckets/logs/file?op=restore")).status == 200
    assert await scene.read("/buckets/logs/file") == content(6)
