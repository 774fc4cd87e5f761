"""A group of namenodes, as clients see it who ask once."""

from __future__ import annotations

import asyncio
import json
from asyncio import sleep
from collections.abc import AsyncIterator
from itertools import pairwise

from dfslib.namenode.group.raft.timing import ALONE_S, LEASE_S
from tests.simulation.cluster import Server
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene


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
