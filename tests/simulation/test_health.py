"""The health of a running cluster, as GET /cluster and /metrics report it."""

from __future__ import annotations

from asyncio import sleep

from tests.simulation.own_directories import Program
from tests.simulation.scenario import scenario
from tests.simulation.scene import blocks
from tests.simulation.test_own_directories import own_directory

CONTENT = bytes(range(256)) * 1000


async def codes(scene):
    return {one.code for one in (await scene.status()).health.findings if one.severity != "info"}


async def until(scene, *expected, within_s=30.0):
    end_s = scene.world.loop.time() + within_s
    while (found := await codes(scene)) != set(expected):
        assert scene.world.loop.time() < end_s, found
        await sleep(0.2)


async def metric(scene, name, server=None):
    lines = (await scene.call("GET", "/metrics", server=server)).body.decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


async def fill(scene, count=12):
    for number in range(count):
        await scene.write(f"/{number}", CONTENT)
    await until(scene)


@scenario(DFS_REPLICATION="1")
async def test_unreadable_files_count_at_once(scene):
    await fill(scene)
    datanode = max(scene.datanodes, key=lambda one: len(blocks(one)))
    scene.kill(datanode)
    await sleep(0.5)
    assert await metric(scene, "dfs_blocks_unavailable") == len(blocks(datanode))
    assert await metric(scene, "dfs_health") == 2
    datanode.start()
    await until(scene)


@scenario()
async def test_a_rolling_restart_is_degraded_and_never_critical(scene):
    await fill(scene)
    for datanode in scene.datanodes:
        await scene.stop(datanode)
        assert (await scene.status()).health.state == "degraded"
        assert await metric(scene, "dfs_blocks_under_replicated") == 12
        datanode.start()
        await until(scene)
    await sleep(300)
    assert await codes(scene) == set(), "an idle cluster's archive does not go stale"


@scenario(DFS_REPLICATION="2", DFS_DEAD_AFTER="10")
async def test_a_dead_datanode_counts_until_it_is_repaired_and_forgotten(scene):
    await fill(scene)
    node = await scene.node(datanode := max(scene.datanodes, key=lambda one: len(blocks(one))))
    scene.kill(datanode)
    await until(scene, "datanodes_down", "blocks_under_replicated")
    await until(scene, "datanodes_down")
    forgotten = await scene.call("POST", f"/cluster/forget?node={node.id}")
    assert forgotten.json()["health"]["state"] == "ok"


@scenario(2)
async def test_refused_writes_are_critical(scene):
    scene.kill(scene.datanodes[0])
    await until(scene, "writes_refused", "datanodes_down")
    assert (await scene.call("PUT", "/fs/a", CONTENT)).status == 503


@scenario()
async def test_a_namenode_that_waits_is_critical(scene):
    await fill(scene, 1)
    for server in scene.cluster.servers:
        scene.kill(server)
    scene.namenode.start()
    await sleep(5)
    assert await codes(scene) == {"metadata_not_open"}
    assert await metric(scene, "dfs_health") == 2


@scenario(1, namenodes=3)
async def test_a_group_without_a_majority_is_critical(scene):
    await until(scene)
    scrapes = [(await scene.call("GET", "/metrics", server=one)).body for one in scene.cluster.namenodes]
    assert sum(b"\ndfs_health " in text for text in scrapes) == 1, "only the leader reports it"
    scene.kill(scene.cluster.namenodes[2])
    await sleep(10)
    await until(scene, "namenodes_degraded")
    scene.kill(scene.cluster.namenodes[1])
    await sleep(20)
    assert await codes(scene) == {"no_majority"}
    assert await metric(scene, "dfs_health") == 2


@scenario(1)
async def test_a_mount_that_blocks_others_is_reported(scene):
    own, _, directory = await own_directory(scene)
    await Program(scene.world, own, directory).make(b"lock", 1)
    own.pause(50)
    reading = scene.world.loop.create_task(scene.call("GET", "/fs/own"))
    await until(scene, "mount_blocking")
    await scene.call("POST", f"/cluster/evict?mount={own.name}")
    await reading
    await until(scene)
    assert "mount_evicted" in {one.code for one in (await scene.status()).health.findings}
