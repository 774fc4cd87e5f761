"""A leader that loses its lease while it waits for a mount, which may tell the next one (seed 941836 of `any`)."""

from __future__ import annotations

from asyncio import Event, create_task, gather, sleep
from unittest.mock import patch

from dfslib.namenode.replication.raft.timing import ALONE_S, LEASE_S
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_own_directories import own_directory, remove_untold
from tests.simulation.metadata.test_group import deafen, members


async def ask_as_it_leaves(scene: Scene, leader: Server, other: Server) -> None:
    """It refuses, and the next leader has what the mount has done."""
    asking = create_task(scene.call("GET", "/fs/own/3", server=leader))
    await sleep(0.05)
    assert not asking.done()
    leader.terminate()
    await sleep(0.3)
    scene.world.network.mend()
    answer = await asking
    assert answer.status == 503, answer
    await sleep(10)
    assert (await scene.call("GET", "/fs/own/3", server=other)).status == 404


@scenario(namenodes=3)
async def test_a_leader_that_has_left_shows_no_name_that_a_mount_has_removed(scene: Scene) -> None:
    leader, other, _ = await members(scene)
    await remove_untold(scene)
    await ask_as_it_leaves(scene, leader, other)


@scenario(namenodes=3)
async def test_a_leader_that_has_left_does_not_answer_without_mounts_of_before(scene: Scene) -> None:
    first, *_ = await members(scene)
    await remove_untold(scene)
    first.terminate(away_s=0.1)
    await sleep(0.5)
    leader, other, _ = await members(scene, after_s=0)
    await ask_as_it_leaves(scene, leader, other)


@scenario(namenodes=3, DFS_SESSION_GRACE="5", DFS_STOP_TIMEOUT="30")
async def test_a_leader_that_cannot_commit_the_end_of_a_session_does_not_answer_without_it(scene: Scene) -> None:
    leader, *others = await members(scene)
    await remove_untold(scene)
    is_ending = Event()
    end = Sessions.end

    async def end_alone(sessions: Sessions, session: Session) -> None:
        deafen(scene, leader, others)
        is_ending.set()
        await end(sessions, session)

    with patch.object(Sessions, "end", end_alone):
        await is_ending.wait()
    asking = create_task(scene.call("HEAD", "/fs/own/3", server=leader))
    await sleep(0.05)
    assert not asking.done()
    leader.terminate(away_s=100)
    assert (await asking).status == 503


@scenario(namenodes=3, DFS_LIMIT_REQUESTS="2", DFS_SESSION_GRACE="5")
async def test_a_mount_that_was_given_up_long_ago_costs_no_request_its_answer(scene: Scene) -> None:
    """The limit has a request wait for half a second, so that it reads while the lease is out."""
    first, *_ = await members(scene)
    own, _, _ = await own_directory(scene)
    own.kill(silently=True, away_s=1000)
    first.terminate(away_s=0.1)
    leader, *others = await members(scene, after_s=20)
    asking = [create_task(scene.call("GET", "/fs/own", server=leader)) for _ in range(4)]
    await sleep(0.05)
    deafen(scene, leader, others)
    scene.world.later((LEASE_S + ALONE_S) / 2, scene.world.network.mend)
    refused = [answer.body for answer in await gather(*asking) if answer.status != 200]
    assert not refused, refused
