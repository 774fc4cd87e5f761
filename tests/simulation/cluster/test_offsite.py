"""The namenode's side of off-site backups: one run at a time, silent runs, due times, findings and metrics."""

import json
from asyncio import sleep

import pytest

from tests.simulation.cluster.test_health import metric, until
from tests.simulation.harness.scenario import scenario
from tests.simulation.history.test_automatic_snapshots import snapshots
from tests.simulation.metadata.test_group import members

RUN = "/cluster/offsite/run?name=cloud"
FIRST, SECOND = "a" * 8, "b" * 8


async def send(scene, method, path, server=None, **fields):
    return await scene.call(method, path, json.dumps(fields).encode(), server=server)


async def add(scene, **fields):
    assert (await send(scene, "PUT", "/cluster/offsite", name="cloud", repository="/backups", **fields)).status == 200


async def start(scene, run_id, runner, **more):
    """Start a backup and take its snapshot, as a runner does. Return the status of the first request."""
    answer = await send(scene, "POST", RUN, id=run_id, task="backup", host=runner, runner=runner, **more)
    if answer.status == 200:
        await scene.call("POST", f"/snapshots/?name=offsite-cloud-{run_id}")
    return answer.status


async def report(scene, run_id, server=None, **more):
    return (await send(scene, "PUT", RUN, server, id=run_id, task="backup", host="", started_ns=0, **more)).status


async def job(scene, server=None):
    return (await scene.call("GET", "/cluster/offsite", server=server)).json()["jobs"][0]


@pytest.mark.slow
@scenario(1)
async def test_silent_run_is_ended_and_loses_its_snapshot(scene):
    await add(scene)
    assert await start(scene, FIRST, "one") == 200
    for _ in range(3):
        await sleep(40)
        assert await report(scene, FIRST) == 200
        assert await start(scene, SECOND, "two") == 409
    await until(scene, "offsite_failed", within_s=70)
    assert await snapshots(scene) == []
    assert "interrupted" in (await job(scene))["backup"]["last"]["problem"]
    assert await metric(scene, 'dfs_offsite_failed{name="cloud",task="backup"}') == 1
    assert await start(scene, SECOND, "two") == 200
    assert await report(scene, FIRST) != 200
    await report(scene, FIRST, ended_ns=0)
    assert (await job(scene))["backup"]["success"] is None
    assert await snapshots(scene, "name") == [f"offsite-cloud-{SECOND}"]
    assert [await report(scene, SECOND, ended_ns=0) for _ in range(2)] == [200, 200]
    await until(scene)
    assert await snapshots(scene) == []
    assert await metric(scene, 'dfs_offsite_success_timestamp_seconds{name="cloud",task="backup"}') > 0


@scenario(1)
async def test_runner_replaces_its_own_killed_run_and_others_do_not_repeat_it(scene):
    await add(scene)
    assert [await start(scene, run_id, "one") for run_id in (FIRST, FIRST, SECOND)] == [200, 200, 200]
    assert await snapshots(scene, "name") == [f"offsite-cloud-{SECOND}"]
    assert (await job(scene))["backup"]["failures"] == 1
    await report(scene, SECOND, ended_ns=0)
    assert await start(scene, FIRST, "two", if_due=True) != 200
    assert await start(scene, FIRST, "two") == 200
    assert (await scene.call("DELETE", "/cluster/offsite?name=cloud")).status == 204
    assert await snapshots(scene) == []
    assert await report(scene, FIRST) == 404


@pytest.mark.slow
@scenario(1)
async def test_job_without_a_runner_becomes_overdue(scene):
    await add(scene, every_s=60)
    await sleep(590)
    await until(scene)
    await until(scene, "offsite_overdue")
    assert await metric(scene, 'dfs_offsite_overdue{name="cloud",task="backup"}') == 1


@pytest.mark.slow
@scenario(1, namenodes=3)
async def test_run_survives_a_failover(scene):
    leader, other, _ = await members(scene)
    await add(scene)
    await start(scene, FIRST, "one")
    await sleep(50)
    scene.kill(leader)
    await sleep(30)
    assert await report(scene, FIRST, other, ended_ns=0) == 200
    assert (await job(scene, other))["backup"]["success"]["id"] == FIRST


@scenario(1)
async def test_keeping_all_backups_clears_a_failed_prune(scene):
    await add(scene)
    await send(scene, "POST", RUN, id=FIRST, task="prune", host="one", runner="one")
    await send(scene, "PUT", RUN, id=FIRST, task="prune", host="", started_ns=0, ended_ns=0, problem="append-only")
    await until(scene, "offsite_failed")
    await add(scene, keep=None)
    await until(scene)


@scenario(1)
async def test_rebuild_needs_an_empty_cluster_and_stops_backups(scene):
    path = "/cluster/offsite/rebuild"
    await add(scene)
    assert (await send(scene, "PUT", path, backup=FIRST, has_files=True)).status == 200
    await scene.write("/file", b"restored")
    await until(scene, "rebuild_unfinished")
    assert await start(scene, FIRST, "one") == 409
    assert (await send(scene, "PUT", path, backup=SECOND)).json()["error"] == "EEXIST"
    assert (await send(scene, "PUT", path, backup=FIRST)).json()["has_files"]
    await scene.call("DELETE", path)
    await until(scene)
    assert (await send(scene, "PUT", path, backup=FIRST)).json()["error"] == "ENOTEMPTY"
