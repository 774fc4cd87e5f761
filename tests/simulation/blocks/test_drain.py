"""A datanode is drained while mounts have blocks that were granted on it."""

from __future__ import annotations

from asyncio import Event, create_task, gather, sleep
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from dfslib.errors import NoSpace
from dfslib.namenode.blocks.repair.scanner import Scanner
from dfslib.namenode.operations.service import Service
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.peer.blocks.grants import BlockGrants
from dfslib.tree.operations.contents import Write
from dfslib.vfs.data.delivery import Delivery
from tests.simulation.blocks.test_repair import drain
from tests.simulation.harness.clients import MountFiles
from tests.simulation.harness.cluster import Mount, Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

_DATA = b"x" * 500_000


@contextmanager
def held_up(owner: type, method: str, when: Callable[[Any], bool] = lambda first: True) -> Iterator[None]:
    """Calls of it wait until the end; `when` is asked about their first argument."""
    go_on, original = Event(), getattr(owner, method)

    async def wait(self: object, first: object, *rest: object, **named: object) -> object:
        if when(first):
            await go_on.wait()
        return await original(self, first, *rest, **named)

    with patch.object(owner, method, wait):
        yield
    go_on.set()


async def begin_to_write(scene: Scene) -> tuple[Awaitable[None], Server]:
    """What ends behind the fsync of /file, and the datanode that has got its block."""
    mount = Mount(scene.world, 0, completes=False)
    await mount.start()
    writing = create_task(MountFiles(scene.world, mount).put("file", _DATA))
    await sleep(2)
    (holder,) = filter(blocks, scene.datanodes)
    return writing, holder


@scenario(2, DFS_REPLICATION="1")
async def test_nothing_is_committed_to_a_datanode_that_was_safe_to_remove(scene: Scene) -> None:
    with held_up(Delivery, "_commit"):
        writing, holder = await begin_to_write(scene)
        to_move = await drain(scene, holder)
        assert await to_move() == 0, "a mount that hangs holds no drain up"
    await writing
    scene.kill(holder)
    assert await scene.read("/file") == _DATA


@scenario(2, DFS_REPLICATION="1")
async def test_nothing_is_committed_to_a_datanode_that_is_forgotten(scene: Scene) -> None:
    with held_up(Delivery, "_commit"):
        writing, holder = await begin_to_write(scene)
        to_move = await drain(scene, holder)
        assert await to_move() == 0
        scene.kill(holder)
        await sleep(10)
        assert (await scene.call("POST", f"/cluster/forget?node=http://{holder.process.ip}:8180")).status == 200
    await writing
    assert await scene.read("/file") == _DATA


@scenario(2, DFS_REPLICATION="1")
async def test_a_drain_waits_for_a_commit_that_has_begun(scene: Scene) -> None:
    with held_up(Service, "run", lambda operation: isinstance(operation, Write)):
        writing, holder = await begin_to_write(scene)
        to_move = await drain(scene, holder)
        assert await to_move() == 1
    await writing
    assert await to_move() == 0
    scene.kill(holder)
    assert await scene.read("/file") == _DATA


@scenario(2, DFS_REPLICATION="1")
async def test_a_drain_does_not_wait_for_a_commit_that_was_refused(scene: Scene) -> None:
    """Also where the mount never gives its block up."""
    with patch.object(Write, "run", side_effect=NoSpace), patch.object(BlockGrants, "abandon"):
        writing, holder = await begin_to_write(scene)
        assert any(await gather(writing, return_exceptions=True))
    to_move = await drain(scene, holder)
    assert await to_move() == 0


@scenario(2, DFS_REPLICATION="1")
async def test_a_datanode_is_not_safe_to_remove_while_its_drain_is_entered(scene: Scene) -> None:
    await scene.write("/file", _DATA)
    await sleep(10)
    with held_up(Scanner, "scan"), held_up(LmdbEngine, "transact"):
        await sleep(1)
        draining = create_task(drain(scene, next(filter(blocks, scene.datanodes))))
        await sleep(1)
        assert [one.to_move for one in (await scene.status()).nodes if one.state == "draining"] == [None]
    await draining


async def ask_to_drain(scene, datanode):
    return await scene.call("POST", f"/cluster/drain?node=http://{datanode.process.ip}:8180")


@scenario(3)
async def test_a_drain_is_refused_if_too_few_datanodes_would_take_writes(scene):
    first, second, third = scene.datanodes
    scene.kill(third)
    await sleep(10)
    assert (await ask_to_drain(scene, first)).error == "EINVAL"
    await scene.write("/file", _DATA)
    third.start()
    await sleep(10)
    answers = await gather(ask_to_drain(scene, first), ask_to_drain(scene, second))
    assert sorted(answer.status for answer in answers) == [200, 400]
    await scene.write("/other", _DATA)


@scenario(2, DFS_MIN_REPLICAS="1")
async def test_one_of_two_datanodes_can_be_drained_if_one_replica_is_enough(scene):
    await scene.write("/file", _DATA)
    assert (await ask_to_drain(scene, scene.datanodes[0])).status == 200
    to_move = await drain(scene, scene.datanodes[0])
    assert await to_move() == 0


@scenario(2)
async def test_the_holder_of_one_of_the_last_two_replicas_is_not_safe_to_remove(scene):
    await scene.write("/file", _DATA)
    to_move = await drain(scene, scene.datanodes[0])
    assert await to_move() == 1


@scenario(3)
async def test_a_drained_datanode_is_needed_again_while_only_one_other_has_all_blocks(scene):
    await scene.write("/file", _DATA)
    first, second, _ = scene.datanodes
    to_move = await drain(scene, first)
    assert await to_move() == 0
    scene.kill(second)
    assert await to_move() == 1
    await sleep(120)  # it is dead now
    assert await to_move() == 1
    second.start()
    await sleep(10)
    assert await to_move() == 0


@scenario(3, DFS_REPLICATION="2")
async def test_a_drained_datanode_is_needed_again_while_one_of_two_replicas_is_away(scene):
    for number in range(8):  # so that the drained datanode has some
        await scene.write(f"/{number}", _DATA)
    to_move = await drain(scene, scene.datanodes[0])
    await sleep(20)
    assert await to_move() == 0
    scene.kill(scene.datanodes[1])
    assert await to_move()


@scenario(2, DFS_MIN_REPLICAS="1")
async def test_a_last_replica_is_reported_also_after_the_other_datanode_is_dead(scene):
    await scene.write("/before", _DATA)
    await sleep(5)
    scene.kill(scene.datanodes[0])
    await sleep(120)
    assert await scene.state(scene.datanodes[0]) == "dead"
    await scene.write("/after", _DATA)
    await sleep(10)
    (found,) = [one for one in (await scene.status()).health.findings if one.code == "blocks_under_replicated"]
    assert found.summary == "2 blocks have 1 of 2 replicas."
    assert "One more disk failure can lose data" in found.impact
    assert found.action == "Start the dead datanodes, or add new ones."
