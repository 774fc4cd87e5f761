"""A group of namenodes, as clients see it who ask once."""

from __future__ import annotations

import asyncio
import json
from asyncio import sleep
from collections.abc import AsyncIterator, Awaitable
from itertools import pairwise

from dfslib.model import ROOT
from dfslib.namenode.group.raft.timing import ALONE_S, GRACE_S, LEASE_S, SILENCE_MAX_S, SILENCE_S
from tests.simulation.cluster import Mount, Server
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene, blocks


async def members(scene: Scene) -> list[Server]:
    """Who leads is the first, and all have caught up."""
    await sleep(3)
    found = json.loads((await scene.call("GET", "/cluster/namenodes")).body)["namenodes"]
    return [scene.cluster.namenodes[one["id"] - 1] for one in sorted(found, key=lambda one: one["role"] != "leader")]


@scenario(namenodes=3)
async def test_a_leader_ends_what_it_has_begun_though_its_lease_is_out_for_a_moment(scene: Scene) -> None:
    leader, *others = await members(scene)

    async def body() -> AsyncIterator[bytes]:
        yield b"con"
        await sleep(0.1)
        for other in others:
            scene.world.network.cut(other.process, leader.process)
        scene.world.later((LEASE_S + ALONE_S) / 2, scene.world.network.mend)
        await sleep(LEASE_S + 0.05)
        yield b"tent"

    assert (await scene.call("PUT", "/fs/file", body(), server=leader)).status == 201
    assert await scene.read("/file") == b"content"


@scenario(namenodes=3)
async def test_a_leader_that_is_stopped_is_followed_without_an_error_or_a_long_wait(scene: Scene) -> None:
    """Nothing takes time here but disks, and what waits for a timer."""
    leader, *others = await members(scene)
    scene.world.network.delay_s = 1e-5
    clock = scene.world.loop.time
    end_s = clock() + 0.4

    async def longest_wait(server: Server) -> float:
        times = [clock()]
        while clock() < end_s:
            answer = await scene.call("PUT", f"/fs/{server.name}-{len(times)}", b"content", server=server)
            assert answer.status == 201, answer
            times.append(clock())
        return max(after - before for before, after in pairwise(times))

    scene.world.later(0.1, leader.terminate)
    waits = await asyncio.gather(*map(longest_wait, others))
    assert max(waits) < 0.15, waits


@scenario(namenodes=3)
async def test_a_leader_that_is_silent_for_a_moment_leads_on(scene: Scene) -> None:
    leader, *others = await members(scene)
    scene.world.network.delay_s = 1e-5
    process = leader.process
    for other in others:
        scene.world.network.cut(process, other.process)
    await sleep(SILENCE_MAX_S + 0.05)
    scene.world.network.mend()
    assert (await members(scene))[0].process is process


@scenario(namenodes=3)
async def test_a_leader_whose_process_has_ended_is_given_no_grace(scene: Scene) -> None:
    leader, *others = await members(scene)
    scene.kill(leader)
    await sleep((SILENCE_MAX_S + SILENCE_S + GRACE_S) / 2)
    assert not all(other.follows(leader) for other in others)


PIECE = bytes(range(256)) * 128


@scenario(namenodes=3)
async def test_datanodes_do_not_wait_long_for_a_namenode_whose_host_is_gone(scene: Scene) -> None:
    """Whether it has led or not; and whichever they had asked, since each is gone once."""
    for gone in scene.cluster.namenodes:
        other = next(one for one in await members(scene) if one is not gone)
        scene.kill(gone, silently=True)
        for after_s in (4.5, 2.0, 2.0):
            await sleep(after_s)
            async with asyncio.timeout(0.5):
                assert (await scene.call("PUT", "/fs/file", PIECE * 8, server=other)).status in (200, 201)
        gone.start()
        await sleep(5)


@scenario(namenodes=3)
async def test_datanodes_do_not_wait_long_for_a_leader_that_takes_no_connection(scene: Scene) -> None:
    """They may turn to it from a follower that has waited for it."""
    for _ in range(3):
        gone, other, _ = await members(scene)
        scene.kill(gone, silently=True)
        for datanode in scene.datanodes:
            scene.world.network.cut(datanode.process, gone.process)
        await sleep(7)
        nodes = (await scene.call("GET", "/cluster", server=other)).json()["nodes"]
        assert [node["state"] for node in nodes] == ["alive"] * len(scene.datanodes)
        scene.world.network.mend()
        gone.start()
        await sleep(5)


@scenario(namenodes=3)
async def test_a_block_that_comes_late_from_a_leader_of_before_is_deleted(scene: Scene) -> None:
    """Its datanode has reported to the next one by then."""
    leader, *_ = await members(scene)
    late = scene.datanodes[0]
    assert (await scene.call("PUT", "/fs/kept", PIECE * 4, server=leader)).status == 201
    await sleep(1)
    for datanode in scene.datanodes:
        scene.world.network.cut(leader.process, datanode.process)
    lost = asyncio.create_task(scene.call("PUT", "/fs/lost", PIECE * 4, server=leader))
    await sleep(0.5)
    scene.kill(leader, silently=True)
    lost.cancel()
    await asyncio.gather(lost, return_exceptions=True)
    await sleep(8)
    scene.world.network.mend()
    await sleep(1)
    assert len(blocks(late)) == 2
    await sleep(30)
    assert len(blocks(late)) == 1


async def write_behind_a_lost_leader(scene: Scene, leader: int, within_s: float) -> None:
    """By a mount that is connected to namenode 1."""
    await members(scene)
    assert (await scene.call("POST", f"/cluster/namenodes/transfer?namenode={leader}")).status == 204
    gone, *_ = await members(scene)
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    scene.kill(gone, silently=True)
    scene.world.network.cut(mount.process, gone.process)  # else new connections are refused
    async with asyncio.timeout(within_s):
        await scene.world.run(mount.process, mount.vfs.mkdir(caller(), ROOT, b"d", 0o755))


@scenario(namenodes=3)
async def test_a_mount_does_not_ask_a_namenode_again_that_has_fallen_silent(scene: Scene) -> None:
    await write_behind_a_lost_leader(scene, 1, within_s=10)


@scenario(namenodes=3)
async def test_a_mount_at_a_follower_is_let_go_once_another_one_leads(scene: Scene) -> None:
    await write_behind_a_lost_leader(scene, 2, within_s=5)


async def upload(scene: Scene, path: str, server: Server, seconds: int, after_s: float = 0.0) -> None:
    """A stream, which cannot be sent again."""

    async def body() -> AsyncIterator[bytes]:
        for _ in range(seconds):
            yield PIECE
            await sleep(1)

    await sleep(after_s)
    answer = await scene.call("PUT", f"/fs{path}", body(), server=server)
    assert answer.status == 201, (path, answer)


async def leave_under_uploads(scene: Scene, leader: Server, other: Server, leaving: Awaitable[object]) -> None:
    """Uploads of before and of meanwhile, at the leader and relayed, all succeed; short writes never wait for long."""
    scene.world.network.delay_s = 1e-5
    clock = scene.world.loop.time
    lasting = {"old-straight": (leader, 14, 0), "old-relayed": (other, 13, 0)}
    lasting |= {"new-straight": (leader, 18, 2), "new-relayed": (other, 18, 2)}
    uploads = asyncio.gather(*(upload(scene, f"/{name}", *how) for name, how in lasting.items()))

    async def write_short_ones() -> None:
        end_s = clock() + 16
        while (began_s := clock()) < end_s:
            answer = await scene.call("PUT", "/fs/short", b"content", server=other)
            assert answer.status in (200, 201), answer
            assert clock() - began_s < 0.3
            await sleep(0.25)

    async def leave() -> None:
        await sleep(1)
        await leaving

    await asyncio.gather(uploads, write_short_ones(), leave())
    for name, (_, seconds, _) in lasting.items():
        assert (await scene.call("GET", f"/fs/{name}", server=other)).body == PIECE * seconds


@scenario(namenodes=3, DFS_STOP_TIMEOUT="30")
async def test_a_leader_that_is_stopped_finishes_its_uploads(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    await leave_under_uploads(scene, leader, other, scene.stop(leader))


@scenario(namenodes=3, DFS_STOP_TIMEOUT="30")
async def test_a_leader_that_hands_over_finishes_its_uploads(scene: Scene) -> None:
    leader, other, third = await members(scene)

    async def transfer() -> None:
        number = scene.cluster.namenodes.index(third) + 1
        answer = await scene.call("POST", f"/cluster/namenodes/transfer?namenode={number}", server=other)
        assert answer.status == 204, answer

    await leave_under_uploads(scene, leader, other, transfer())
    assert (await members(scene))[0] is third


@scenario(namenodes=3, DFS_STOP_TIMEOUT="30")
async def test_a_leader_that_is_removed_finishes_its_uploads(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    uploading = asyncio.create_task(upload(scene, "/file", other, 5))
    await sleep(1)
    number = scene.cluster.namenodes.index(leader) + 1
    assert (await scene.call("POST", f"/cluster/namenodes/remove?namenode={number}", server=other)).status == 204
    await uploading
    scene.kill(leader)


@scenario(namenodes=3, DFS_STOP_TIMEOUT="30")
async def test_a_leader_whose_successor_is_gone_serves_the_uploads_that_have_waited(scene: Scene) -> None:
    leader, other, third = await members(scene)
    uploads = asyncio.gather(upload(scene, "/old", leader, 5), upload(scene, "/new", other, 5, after_s=2))
    await sleep(1)
    scene.kill(third)
    number = scene.cluster.namenodes.index(third) + 1
    assert (await scene.call("POST", f"/cluster/namenodes/transfer?namenode={number}", server=leader)).status == 503
    await uploads


@scenario(namenodes=3, DFS_STOP_TIMEOUT="10")
async def test_an_endless_upload_holds_a_leader_for_the_time_to_stop_and_no_longer(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    endless = asyncio.create_task(upload(scene, "/endless", leader, 1000))
    await sleep(1)
    began_s = scene.world.loop.time()
    await scene.stop(leader)
    assert 10 <= scene.world.loop.time() - began_s < 15
    endless.cancel()
    await asyncio.gather(endless, return_exceptions=True)
    await upload(scene, "/next", other, 1)
