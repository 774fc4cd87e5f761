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
