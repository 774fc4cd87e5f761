"""Members of a group whose logs have lost more than a bit."""

from __future__ import annotations

import json
import shutil
from asyncio import sleep
from unittest.mock import patch

import pytest

from dfslib.namenode.replication.raft.log import WITHOUT_LOG
from tests.simulation.harness.cluster import PORT, Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.metadata.test_group import change, members

pytestmark = pytest.mark.slow

LARGE = b"on datanodes at once" * 10_000


def damage_log(member: Server, text: bytes) -> None:
    """Where that stands first. The first record has the members' URLs."""
    path = min(member.folder.glob("db/group/*.log"))
    assert text in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(text, bytes(len(text)), 1))


async def last_words(scene: Scene, member: Server, within_s: float) -> str:
    """Start it; with what it ends."""
    member.is_leaving = True
    with patch.object(scene.world, "tell", wraps=scene.world.tell) as tell:
        member.start()
        await sleep(within_s)
    assert not member.process.is_alive, "it waits"
    member.is_leaving = False
    return next(str(call.args[0]) for call in tell.call_args_list if call.args[0].startswith(f"{member.name} ends"))


def start_single(member: Server) -> None:
    member.set("DFS_PEERS", "")
    member.set("DFS_NODE_ID", "")


@scenario(namenodes=3)
async def test_a_member_without_its_first_record_gets_all_from_the_others(scene: Scene) -> None:
    leader, other, harmed = await members(scene)
    await scene.write("/file", b"content")
    await scene.stop(harmed)
    damage_log(harmed, b"http://")
    harmed.start()
    await sleep(5)
    assert await change(scene, leader, "transfer", harmed) == 204
    scene.kill(other)
    await sleep(8)
    assert (await scene.call("GET", "/fs/file", server=harmed)).body == b"content"
    assert (await scene.call("POST", "/fs/made?op=mkdir", server=harmed)).status == 201


@scenario(namenodes=3)
async def test_a_member_without_its_first_record_does_not_go_on_alone(scene: Scene) -> None:
    """It knows of no others, and they may have more."""
    *others, harmed = await members(scene)
    await scene.stop(harmed)
    for other in others:
        scene.kill(other)
    damage_log(harmed, b"http://")
    harmed.start()
    await sleep(60)
    answer = await scene.call("POST", "/cluster/open?force=true", server=harmed)
    assert (answer.status, WITHOUT_LOG.encode() in answer.body) == (400, True)
    assert WITHOUT_LOG.encode() in (await scene.call("GET", "/cluster", server=harmed)).body
    await scene.stop(harmed)
    start_single(harmed)
    assert "this log is damaged" in await last_words(scene, harmed, 5)


async def only_member(scene: Scene) -> Server:
    """The single namenode as a group of one. It is killed before a datanode knows of its last file, `/later`."""
    await scene.stop(member := scene.namenode)
    member.set("DFS_PEERS", f"1@{member.process.ip}:{PORT}")
    member.set("DFS_NODE_ID", "1")
    member.set("DFS_NEW_CLUSTER", "false")
    member.set("DFS_INSECURE", "true")
    member.start()
    await sleep(8)
    await scene.write("/early", b"content")
    await sleep(10)
    await scene.write("/later", LARGE)
    scene.kill(member)
    return member


async def go_on_without_log(scene: Scene, member: Server) -> None:
    """As its line says; no bytes that datanodes had are lost then."""
    for _ in range(2):
        assert WITHOUT_LOG in await last_words(scene, member, 40)
    start_single(member)
    assert WITHOUT_LOG in await last_words(scene, member, 5), "it goes on with what is left"
    shutil.rmtree(member.folder / "db")
    member.start()
    await sleep(90)
    assert await scene.read("/early") == b"content"
    assert json.loads((await scene.call("GET", "/cluster")).body)["metadata"]["held"]
    assert any(LARGE[:1000] in path.read_bytes() for path in blocks(scene.datanodes[0]).values())


@scenario()
async def test_the_only_member_tells_the_way_out_where_its_log_is_damaged(scene: Scene) -> None:
    damage_log(member := await only_member(scene), b"early")
    await go_on_without_log(scene, member)


@scenario()
async def test_the_only_member_tells_the_way_out_without_its_first_record(scene: Scene) -> None:
    damage_log(member := await only_member(scene), b"http://")
    await go_on_without_log(scene, member)


@scenario()
async def test_the_only_member_tells_the_way_out_where_log_and_store_are_damaged(scene: Scene) -> None:
    damage_log(member := await only_member(scene), b"early")
    store = member.folder / "db/data.mdb"
    store.write_bytes(store.read_bytes().replace(b"sktotals", b"sk-other"))
    await go_on_without_log(scene, member)


async def tells_way_out(scene: Scene, member: Server) -> bool:
    """Start it; whether it does within a minute. It has to go on waiting."""
    with patch.object(scene.world, "tell", wraps=scene.world.tell) as tell:
        member.start()
        await sleep(60)
    assert member.process.is_alive
    return any(WITHOUT_LOG in call.args[0] for call in tell.call_args_list)


@scenario(namenodes=3)
async def test_who_has_gone_on_alone_tells_the_way_out_while_it_waits_for_its_peers(scene: Scene) -> None:
    *others, member = await members(scene)
    for other in others:
        scene.kill(other)
    await sleep(8)
    answer = await scene.call("POST", "/cluster/open?force=true", server=member)
    assert b"restarting to continue alone" in answer.body, answer
    await sleep(20)
    assert (await scene.call("POST", "/fs/later?op=mkdir", server=member)).status == 201
    await scene.stop(member)
    damage_log(member, b"later")
    assert await tells_way_out(scene, member)


@scenario(namenodes=3)
async def test_a_damaged_member_whose_log_names_others_waits_for_them(scene: Scene) -> None:
    *others, harmed = await members(scene)
    await scene.write("/later", b"content")
    await sleep(1)
    await scene.stop(harmed)
    for other in others:
        scene.kill(other)
    damage_log(harmed, b"later")
    assert not await tells_way_out(scene, harmed)


@scenario(namenodes=3)
async def test_a_damaged_member_that_was_told_of_no_others_waits_for_one_that_it_hears(scene: Scene) -> None:
    """As the first of a group to which they were added."""
    leader, away, harmed = await members(scene)
    await scene.stop(harmed)
    scene.kill(away)
    await sleep(5)
    damage_log(harmed, b"http://")
    harmed.set("DFS_PEERS", f"{scene.cluster.namenodes.index(harmed) + 1}@{harmed.process.ip}:{PORT}")
    harmed.start()
    await sleep(60)
    away.start()
    await sleep(10)
    assert await change(scene, leader, "transfer", harmed) == 204
