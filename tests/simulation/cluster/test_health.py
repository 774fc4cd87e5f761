"""The health of a running cluster, as GET /cluster and /metrics report it."""

from __future__ import annotations

import time
from asyncio import sleep

from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import operator_token
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import blocks
from tests.simulation.leases.test_own_directories import own_directory
from tests.simulation.trials.own_directories import Program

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


@scenario(2)
async def test_a_datanode_s_clock_skew_is_reported_until_it_is_corrected(scene):
    scene.datanodes[0].process.wall_offset_ns = -120 * 10**9
    await until(scene, "clock_skew")
    assert "is 2 minutes behind" in (await scene.status()).health.findings[0].summary
    scene.datanodes[0].process.wall_offset_ns = 0
    await until(scene)


@scenario(1)
async def test_a_mount_s_clock_skew_is_hidden_from_a_scoped_token(scene):
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    mount.process.wall_offset_ns = -120 * 10**9
    for number in range(5):
        await sleep(2)
        await Program(scene.world, mount, 1).make(b"%d" % number, 1)
    assert f"mount {mount.name} is 2 minutes behind" in (await scene.status()).health.findings[0].summary
    await scene.write("/home/a", b"")
    root = root_of((scene.namenode.folder / "db" / ROOT_FILE).read_bytes().strip())
    admin = await token(scene, "rights=admin", Authorization=f"Bearer {operator_token(root, time.time())}")
    scoped = await token(scene, "rights=rw&path=/home", **admin)
    assert (await scene.call("GET", "/cluster", **admin)).json()["health"]["state"] == "degraded"
    answer = await scene.call("GET", "/cluster", **scoped)
    assert (answer.json()["health"]["state"], mount.name.encode() in answer.body) == ("ok", False)


async def token(scene, query, **headers):
    answer = await scene.call("POST", f"/cluster/tokens?{query}", **headers)
    assert answer.status in (200, 201), answer
    return {"Authorization": f"Bearer {answer.json()['token']}"}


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


@scenario(1)
async def test_a_server_that_waits_for_approval_is_reported(scene):
    scene.namenode.set("DFS_JOIN", "approve")
    scene.kill(scene.namenode)
    scene.namenode.start()
    scene.cluster.new_datanode("new", "10.0.2.9").start()
    await sleep(10)
    await until(scene, "approval_pending")
    await scene.call("POST", "/cluster/approve?node=10.0.2.9")
    await until(scene)


@scenario(3, DFS_REPLICATION="2")
async def test_fsck_and_health_agree_on_failure_domains(scene):
    await fill(scene)
    await scene.stop(scene.datanodes[2])
    scene.datanodes[2].disk.is_full = True
    for datanode in scene.datanodes[:2]:
        await scene.stop(datanode)
        datanode.set("DFS_FAILURE_DOMAIN", "rack")
        datanode.start()
    scene.datanodes[2].start()
    await sleep(30)
    together = blocks(scene.datanodes[0]).keys() & blocks(scene.datanodes[1]).keys()
    assert [one.kind for one in (await scene.check()).problems] == ["misplaced"] * len(together)
    assert await metric(scene, "dfs_blocks_misplaced") == len(together)
    assert ("blocks_misplaced" in await codes(scene)) == bool(together)
    scene.datanodes[2].disk.is_full = False
    await until(scene, within_s=120)
    assert await scene.is_healthy()
