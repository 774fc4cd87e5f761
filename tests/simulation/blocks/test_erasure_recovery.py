"""Erasure coding across restores from an older backup, and failovers of a group."""

from __future__ import annotations

from asyncio import Event, sleep
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.datanode.web import stripe_routes
from dfslib.namenode.blocks.erasure.decoder import Decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder
from tests.simulation.blocks.test_erasure import _DATA, enable, holders
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks
from tests.simulation.metadata.test_group import members
from tests.simulation.trials.erasure import SETTINGS, begin, settle, status

pytestmark = pytest.mark.slow


async def restored_from_before_encoding(scene: Scene) -> list[Server]:
    """Restore a backup that has /cold/file as replicas, which are gone. Return the shards' stopped holders."""
    await begin(scene, "abc")
    await scene.write("/cold/file", _DATA)
    backup = (await scene.call("GET", "/cluster/backup")).body
    await enable(scene)
    await settle(scene)
    found = holders(scene)
    await scene.write("/later", _DATA[1:])
    await sleep(3)
    for datanode in scene.datanodes:
        scene.kill(datanode)
    scene.restart_on()
    await sleep(5)
    assert (await scene.call("POST", "/cluster/backup?older=true", backup)).status == 200
    return found


@scenario(0, **SETTINGS)
async def test_parity_that_is_reported_much_later_replaces_a_lost_shard(scene: Scene) -> None:
    _, data, parity = await restored_from_before_encoding(scene)
    data.start()
    await sleep(60)
    parity.start()
    await sleep(60)
    assert await scene.read("/cold/file") == _DATA
    assert {one.kind for one in (await scene.check()).problems} <= {"missing copies"}


@scenario(0, **SETTINGS)
async def test_shards_that_are_reported_after_the_hold_are_recovered(scene: Scene) -> None:
    first, *others = await restored_from_before_encoding(scene)
    first.start()
    await sleep(5)
    assert (await scene.call("POST", "/cluster/release")).status == 200
    for datanode in others:
        datanode.start()
    await sleep(60)
    assert await scene.read("/cold/file") == _DATA
    await settle(scene)


@scenario(0, **SETTINGS)
async def test_other_blocks_that_are_reported_after_the_hold_are_deleted(scene: Scene) -> None:
    await restored_from_before_encoding(scene)
    with patch("dfslib.namenode.recovery.restore.lost_blocks.Finder.found"):
        for datanode in scene.datanodes:
            datanode.start()
        await sleep(10)
    assert (await scene.call("DELETE", "/fs/cold/file")).status == 204
    assert (await scene.call("POST", "/cluster/release")).status == 200
    for datanode in scene.datanodes:
        datanode.terminate()
    await sleep(30)
    assert not any(blocks(one) for one in scene.datanodes)
    assert (await scene.call("GET", "/fs/lost+found")).status == 404


@scenario(0, 3, **SETTINGS)
async def test_a_failover_at_each_step_loses_and_leaks_nothing(scene: Scene) -> None:
    await begin(scene, "abc")
    for datanode in scene.datanodes:
        datanode.set("DFS_SCRUB_EVERY", "20")  # each pass ends with a block report, which finds leftover shards
        datanode.terminate()
    steps = [(stripe_routes, "_store"), (Decoder, "_begin"), (Encoder, "_commit"), (Decoder, "_finish")]
    for delay in (0, 12):
        for number, (owner, name) in enumerate(steps):
            leader, scene.namenode, _ = await members(scene)
            if not number % 2:
                await scene.write("/cold/file", _DATA)
            reached, original = Event(), getattr(owner, name)

            def step(*arguments: Any, reached=reached, original=original, leader=leader, delay=delay) -> Any:
                if not reached.is_set():
                    reached.set()
                    leader.kill(delay, loses_power=True, away_s=15)
                return original(*arguments)

            await (scene.call("DELETE", "/erasure/cold") if number % 2 else enable(scene))
            with patch.object(owner, name, step):
                await reached.wait()
            await sleep(20)
            await settle(scene)
            assert (await members(scene))[0] is not leader
            assert bool((await status(scene)).stripes) != bool(number % 2)
            assert await scene.read("/cold/file") == _DATA
