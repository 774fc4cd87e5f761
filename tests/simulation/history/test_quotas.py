"""Projects and quota grants across failovers and evictions."""

from __future__ import annotations

import json
import os
from asyncio import create_task, gather, sleep
from typing import Any

import msgspec

from dfslib.errors import QuotaExceeded
from dfslib.model import ROOT, FileType, InodeId
from dfslib.vfs.filesystem import LockOwner
from dfslib.wire.trees import CHANGES_MAX, Action, Batch, Change, Metadata
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_own_directories import Program, own_directory
from tests.simulation.metadata.test_group import members

FILES = 6 * CHANGES_MAX


async def make_tree(scene: Scene) -> None:
    """Create /big, with more files than the namenode marks before it responds."""
    for number in range(FILES // CHANGES_MAX):
        await scene.call("POST", f"/fs/big/{number}?op=mkdir&parents=true")
        changes = [Change(Action.WRITE, b"%d" % one, FileType.FILE, Metadata(), b"x") for one in range(CHANGES_MAX)]
        assert (await scene.call("POST", f"/tree/big/{number}", msgspec.msgpack.encode(Batch(changes)))).status == 204


async def projects(scene: Scene, **where: Any) -> list[dict[str, Any]]:
    answer = await scene.call("GET", "/projects/?flush=true", **where)
    return json.loads(answer.body)["projects"] if answer.status == 200 else [{"state": "unknown"}]


async def require_sound(scene: Scene) -> None:
    assert [problem for problem in (await scene.check()).problems if problem.kind == "metadata"] == []


async def fail_over(scene: Scene, method: str, state: str) -> None:
    """Kill the leader while it changes the project /big, rename inside that, and wait until the change has ended."""
    leader, other, _ = await members(scene)
    assert (await scene.call(method, "/projects/big", server=leader)).status in (201, 204)
    assert [one["state"] for one in await projects(scene, server=leader)] == [state]
    leader.kill(silently=True, away_s=20)

    async def has_renamed() -> bool:
        return (await scene.call("POST", "/fs/big/5?op=rename&to=/big/0/-", server=other)).status == 200

    async def has_ended() -> bool:
        return [one["state"] for one in await projects(scene, server=other)] in ([], ["ready"])

    await scene.until(has_renamed, "the next leader renames")
    await scene.until(has_ended, "the next leader finishes")
    await scene.until(scene.all_back, "the old leader is back")
    await members(scene)
    assert (await scene.call("POST", "/fs/big/0/-?op=rename&to=/big/5")).status == 200
    await require_sound(scene)


@scenario(namenodes=3)
async def test_the_next_leader_finishes_marking_and_removing_a_project(scene: Scene) -> None:
    await members(scene)
    await make_tree(scene)
    await fail_over(scene, "PUT", "marking")
    assert [(one["bytes"], one["files"]) for one in await projects(scene)] == [(FILES, FILES + 7)]
    await fail_over(scene, "DELETE", "removing")
    assert await projects(scene) == []


@scenario(1)
async def test_a_project_waits_for_the_unflushed_changes_of_a_mount(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    deep = directory
    for name in (b"a", b"b"):
        deep = (await scene.world.run(own.process, own.vfs.mkdir(caller(), deep, name, 0o777))).ino
    await sleep(0.2)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, deep).make(b"late", 1)
    creating = create_task(scene.call("PUT", "/quotas/own?max_files=1"))
    await sleep(1)
    assert not creating.done()
    scene.world.network.mend()
    assert json.loads((await creating).body)["files"] == 9
    await require_sound(scene)


async def fill(mount: Mount, directory: InodeId) -> int:
    """Append slowly until the quota is full, and return the acknowledged bytes."""
    _, opened = await mount.vfs.create(caller(), directory, mount.name.encode(), 0o666, os.O_WRONLY | os.O_CREAT)
    written = 0
    try:
        while True:
            written += await mount.vfs.write(caller(), opened.handle, written, bytes(1000), append=True)
            await sleep(0.05)
    except QuotaExceeded:
        await mount.vfs.flush(opened.handle, LockOwner(1))
        return written


@scenario(namenodes=3)
async def test_grants_outlast_failovers(scene: Scene) -> None:
    await members(scene)
    limit = 1_000_000
    made = json.loads((await scene.call("PUT", f"/quotas/team?max_bytes={limit}&parents=true")).body)
    mounts = [Mount(scene.world, number, completes=number % 2 == 0) for number in range(4, 8)]
    for mount in mounts:
        await mount.start()
        await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"team"))
    filling = gather(*(scene.world.run(mount.process, fill(mount, made["id"])) for mount in mounts))
    for _ in range(2):
        leader, *_ = await members(scene, after_s=4)
        assert not filling.done()
        leader.kill(silently=False, away_s=1)
        await sleep(4)
    written = await filling
    assert limit <= sum(written) <= limit * 1.01
    assert [len(await scene.read(f"/team/{mount.name}")) for mount in mounts] == written
    await require_sound(scene)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_the_grant_of_a_dead_mount_ends_with_its_session(scene: Scene) -> None:
    own, _, directory = await own_directory(scene)
    await scene.call("PUT", "/quotas/own?max_bytes=1000")

    async def write() -> None:
        _, opened = await own.vfs.create(caller(), directory, b"f", 0o666, os.O_WRONLY | os.O_CREAT)
        await own.vfs.write(caller(), opened.handle, 0, bytes(900), append=False)

    await scene.world.run(own.process, write())
    own.kill(silently=True, away_s=1000)

    async def fits() -> bool:
        return (await scene.call("PUT", "/fs/own/g", bytes(900))).status == 201

    assert not await fits()
    await scene.until(fits, "the reserved bytes are free again", 120)
    await require_sound(scene)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_conflicting_rename_of_an_evicted_mount_stays_in_its_full_project(scene: Scene) -> None:
    await scene.call("PUT", "/projects/team?parents=true")
    own = Mount(scene.world, 4, completes=True)
    await own.start()
    team = (await scene.world.run(own.process, own.vfs.lookup(caller(), ROOT, b"team"))).ino
    for number in range(5):
        await Program(scene.world, own, team).make(b"%d" % number, 1)
        await sleep(0.2)
    scene.cluster.cut_off(own)
    await scene.world.run(own.process, own.vfs.rename(caller(), team, b"4", team, b"new", 0))

    async def has_written() -> bool:
        return (await scene.call("PUT", "/fs/team/new", b"theirs")).status == 201

    async def is_kept() -> bool:
        return (await scene.call("HEAD", f"/fs/team/lost+found/{own.name}/team/new")).status == 200

    await scene.until(has_written, "the mount is evicted", 120)
    assert (await scene.call("PUT", "/quotas/team?max_files=1")).status < 300
    scene.world.network.mend()
    await scene.until(is_kept, "the renamed file is in lost+found")
    assert await scene.read("/team/new") == b"theirs"
    await require_sound(scene)
