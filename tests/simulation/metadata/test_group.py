"""A group of namenodes, as clients see it who ask once."""

from __future__ import annotations

import asyncio
import errno
import json
import math
import shutil
from asyncio import sleep
from collections.abc import AsyncIterator, Awaitable
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

from dfslib.model import ROOT
from dfslib.namenode.replication.raft import driver
from dfslib.namenode.replication.raft.timing import ALONE_S, GRACE_S, LEASE_S, SILENCE_MAX_S, SILENCE_S
from dfslib.namenode.store.follower import FollowerStore
from tests.simulation.harness.cluster import PORT, Mount, Server
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks


async def members(scene: Scene, after_s: float = 3) -> list[Server]:
    """Who leads is the first. After the usual time all have caught up."""
    await sleep(after_s)
    found = json.loads((await scene.call("GET", "/cluster/namenodes")).body)["namenodes"]
    return [scene.cluster.namenodes[one["id"] - 1] for one in sorted(found, key=lambda one: one["role"] != "leader")]


def deafen(scene: Scene, leader: Server, others: list[Server]) -> None:
    """They hear it, and it hears none of them."""
    for other in others:
        scene.world.network.cut(other.process, leader.process)


@scenario(namenodes=3)
async def test_a_leader_ends_what_it_has_begun_though_its_lease_is_out_for_a_moment(scene: Scene) -> None:
    leader, *others = await members(scene)

    async def body() -> AsyncIterator[bytes]:
        yield b"con"
        await sleep(0.1)
        deafen(scene, leader, others)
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


@scenario(namenodes=3)
async def test_a_leader_that_cannot_be_removed_serves_meanwhile(scene: Scene) -> None:
    leader, _, third = await members(scene)
    scene.kill(third)
    await sleep(3)
    number = scene.cluster.namenodes.index(leader) + 1
    removing = asyncio.create_task(scene.call("POST", f"/cluster/namenodes/remove?namenode={number}", server=leader))
    await sleep(1)
    began_s = scene.world.loop.time()
    assert (await scene.call("PUT", "/fs/file", b"content", server=leader)).status == 201
    assert scene.world.loop.time() - began_s < 1
    assert (await removing).status == 503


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


@scenario(namenodes=3)
async def test_a_follower_does_not_pass_on_the_rest_of_a_body_as_a_file(scene: Scene) -> None:
    leader, follower, _ = await members(scene)
    await scene.write("/file", b"old")

    async def body() -> AsyncIterator[bytes]:
        yield b"first"
        await sleep(0.5)
        scene.world.network.reset_between(follower.process, leader.process)
        await sleep(2)
        yield b"second"

    answer = await scene.call("PUT", "/fs/file", body(), server=follower)
    await sleep(5)
    assert (answer.status, await scene.read("/file")) == (502, b"old")


@scenario(namenodes=3)
async def test_a_change_that_the_next_leader_commits_is_not_said_to_have_changed_nothing(scene: Scene) -> None:
    leader, *others = await members(scene)
    await scene.write("/file", b"old")
    await sleep(2)
    deafen(scene, leader, others)
    answer = await scene.call("POST", "/fs/file?op=append", b"+", server=leader)
    scene.world.network.mend()
    await sleep(15)
    assert (answer.status, await scene.read("/file")) == (502, b"old+")


@scenario(namenodes=3)
async def test_a_follower_on_an_older_copy_of_its_folder_catches_up(scene: Scene) -> None:
    leader, restored, other = await members(scene)
    scene.namenode = leader
    restored.copy(scene.world.folder / "backup")
    await scene.write("/before", b"content")
    await sleep(1)
    restored.set_back(scene.world.folder / "backup")
    await sleep(5)
    assert any("rolled back to an older state" in warning for warning in scene.world.warnings)
    scene.kill(other)
    assert (await scene.call("POST", "/fs/after?op=mkdir")).status == 201


async def change(scene: Scene, leader: Server, what: str, member: Server) -> int:
    """`what`: add or remove."""
    number = scene.cluster.namenodes.index(member) + 1
    member.is_leaving = what == "remove"
    named = f"{number}@{member.process.ip}:{PORT}" if what == "add" else number
    return (await scene.call("POST", f"/cluster/namenodes/{what}?namenode={named}", server=leader)).status


@scenario(namenodes=5)
async def test_a_change_of_members_that_has_waited_undoes_no_other_one(scene: Scene) -> None:
    leader, leaving, away, *coming = await members(scene)
    for member in coming:
        scene.kill(member)
        assert await change(scene, leader, "remove", member) == 204
        shutil.rmtree(member.folder / "db")
        member.start()
    await sleep(3)
    scene.kill(away)
    await sleep(1)
    removal = asyncio.ensure_future(change(scene, leader, "remove", leaving))
    await sleep(0.2)
    for member in coming:
        assert await change(scene, leader, "add", member) == 204
    await sleep(4)
    away.start()
    assert await removal == 204
    scene.namenode = leader
    assert set(await members(scene)) == {leader, away, *coming}


@scenario(namenodes=3)
async def test_a_member_answers_for_no_entry_that_its_last_process_has_not_synced(scene: Scene) -> None:
    leader, killed, slow = await members(scene)
    await sleep(20)
    killed.disk.slowness = slow.disk.slowness = 1e5
    making = asyncio.ensure_future(scene.call("POST", "/fs/made?op=mkdir", server=leader))
    await sleep(0.1)
    scene.kill(killed)
    killed.disk.slowness = 1
    killed.start()
    status = (await making).status
    for member in (leader, killed, slow):
        member.kill(loses_power=True, away_s=math.inf)
        member.process.end()
    slow.disk.slowness = 1
    killed.start()
    slow.start()
    await sleep(10)
    assert status != 201 or (await scene.call("HEAD", "/fs/made", server=slow)).status == 200


@scenario(namenodes=3)
async def test_who_was_alone_is_a_stranger_to_the_members_of_its_last_group(scene: Scene) -> None:
    leader, *others = await members(scene)
    before = (leader.folder / "db/directory.id").read_text()
    for member in others:
        assert await change(scene, leader, "remove", member) == 204
    await scene.stop(leader)
    leader.set("DFS_PEERS", "")
    leader.set("DFS_NODE_ID", "")
    leader.start()
    await sleep(8)
    await scene.stop(leader)
    leader.set("DFS_PEERS", f"1@{leader.process.ip}:{PORT}")
    leader.set("DFS_NODE_ID", "1")
    leader.start()
    await sleep(8)
    assert (await scene.call("POST", "/fs/made?op=mkdir", server=leader)).status == 201
    assert (leader.folder / "db/directory.id").read_text() != before


@scenario(namenodes=3)
async def test_a_member_whose_disk_was_full_behind_a_snapshot_catches_up(scene: Scene) -> None:
    leader, _, behind = await members(scene)
    replace, failures = FollowerStore.replace, [OSError(errno.ENOSPC, "No space left on device")]

    def replace_on_a_full_disk(store: FollowerStore, folder: Path) -> None:
        if not failures:
            return replace(store, folder)
        with patch("dfslib.namenode.store.follower.open_member_store", side_effect=failures.pop()):
            return replace(store, folder)

    scene.kill(behind)
    with patch.object(driver, "KEPT_BYTES", 2000):
        for number in range(12):
            await scene.call("POST", f"/fs/d{number}?op=mkdir", server=leader)
            await sleep(1.1)
    with patch.object(FollowerStore, "replace", replace_on_a_full_disk):
        behind.start()
        await sleep(20)
    found = (await scene.call("GET", "/cluster/namenodes", server=leader)).json()["namenodes"]
    assert (failures, [one["lag"] for one in found]) == ([], [0, 0, 0])


async def leave_under_changes(scene: Scene, leader: Server, others: list[Server], leaving: Awaitable[object]) -> None:
    """Changes without an id, which no follower may send twice, go on until the leader's process has ended."""
    process = leader.process
    statuses: set[int] = set()

    async def work(number: int) -> None:
        while process.is_alive:
            for method, query in (("PUT", ""), ("DELETE", ""), ("POST", "?op=touch")):
                statuses.add((await scene.call(method, f"/fs/{number}{query}", server=others[number % 2])).status)

    working = asyncio.gather(*map(work, range(10)))
    await sleep(0.02)
    await leaving
    await working
    assert statuses <= {200, 201, 204}, statuses


@scenario(namenodes=3)
async def test_no_change_at_a_follower_is_in_doubt_as_the_leader_is_stopped(scene: Scene) -> None:
    leader, *others = await members(scene)
    await leave_under_changes(scene, leader, others, scene.stop(leader))


@scenario(namenodes=3)
async def test_no_change_at_a_follower_is_in_doubt_as_the_leader_hands_over(scene: Scene) -> None:
    for _round in range(3):
        leader, *others = await members(scene)
        await leave_under_changes(scene, leader, others, change(scene, leader, "transfer", others[0]))


@scenario(namenodes=3)
async def test_datanodes_are_not_lost_with_the_follower_that_they_ask(scene: Scene) -> None:
    leader, *others = await members(scene)

    async def states() -> set[str]:
        return {node["state"] for node in (await scene.call("GET", "/cluster", server=leader)).json()["nodes"]}

    for follower in others:
        scene.kill(follower)
        for _ in range(100):
            assert await states() == {"alive"}
        await sleep(2)
        follower.start()
        await sleep(3)
    for datanode in scene.datanodes:
        scene.kill(datanode)
    await sleep(1.5)
    assert "suspect" in await states()


@scenario(namenodes=3)
async def test_a_leader_tells_no_index_of_a_member_that_it_has_never_heard(scene: Scene) -> None:
    dead, other, _ = await members(scene)
    scene.kill(dead)
    await sleep(5)
    found = (await scene.call("GET", "/cluster/namenodes", server=other)).json()["namenodes"]
    unknown = [scene.cluster.namenodes[one["id"] - 1] for one in found if (one["index"], one["lag"]) == (None, None)]
    assert unknown == [dead]


async def add_anew(scene: Scene, leader: Server, added: Server) -> int:
    """With an empty folder; its number."""
    number = scene.cluster.namenodes.index(added) + 1
    scene.kill(added)
    assert (await scene.call("POST", f"/cluster/namenodes/remove?namenode={number}", server=leader)).status == 204
    shutil.rmtree(added.folder)
    added.start()
    await sleep(3)
    target = f"/cluster/namenodes/add?namenode={number}@{added.process.ip}:{PORT}"
    assert (await scene.call("POST", target, server=leader)).status == 204
    return number


@scenario(namenodes=3)
async def test_a_transfer_waits_for_one_that_was_just_added(scene: Scene) -> None:
    leader, _, added = await members(scene)
    number = await add_anew(scene, leader, added)
    answer = await scene.call("POST", f"/cluster/namenodes/transfer?namenode={number}", server=leader)
    assert answer.status == 204, answer
    assert (await members(scene))[0] is added


@scenario(namenodes=3)
async def test_a_transfer_gives_up_on_one_that_does_not_catch_up(scene: Scene) -> None:
    leader, _, added = await members(scene)
    number = await add_anew(scene, leader, added)
    scene.kill(added)
    answer = await scene.call("POST", f"/cluster/namenodes/transfer?namenode={number}", server=leader)
    assert answer.status == 503, answer
    assert (await scene.call("PUT", "/fs/file", b"content", server=leader)).status == 201


@scenario(namenodes=3)
async def test_a_new_directory_keeps_its_id_over_a_power_cut_before_it_is_invited(scene: Scene) -> None:
    """The group may have begun with that id, or have added it."""
    *_, new = await members(scene)
    (empty := scene.world.folder / "empty").mkdir()
    for _round in range(12):  # a name that is not synced may stay
        scene.kill(new)
        new.disk.replace(empty)
        new.start()
        await sleep(0.2)
        told = (new.folder / "db/directory.id").read_text()
        new.kill(loses_power=True, away_s=math.inf)
        new.process.end()
        new.start()
        await sleep(0.2)
        assert (new.folder / "db/directory.id").read_text() == told
