"""Members of a group whose logs have lost more than a bit."""

from __future__ import annotations

from asyncio import sleep
from unittest.mock import patch

from tests.simulation.cluster import Server
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
from tests.simulation.test_group import change, members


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
    assert b"lacks a part of the metadata" in answer.body
    await scene.stop(harmed)
    start_single(harmed)
    assert "does not tell who is in its group" in await last_words(scene, harmed, 5)
