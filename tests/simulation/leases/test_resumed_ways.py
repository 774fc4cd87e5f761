"""A name is missing on the second attempt of an open, and then it is back. What follows may be another system call."""

from __future__ import annotations

import os
from asyncio import sleep
from unittest.mock import patch

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import ROOT, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.ops.estale_retries import LOOK_S
from dfslib.wire import session as wire
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_late_answers import refused
from tests.simulation.mounts.test_killed_programs import mount_with_files


async def found_again(scene: Scene, misses: int = 1) -> tuple[Mount, InodeId, InodeId]:
    """The mount, /d, and the new /d/f that the caller has found, having missed it so many times."""
    mount, directory = await mount_with_files(scene, "f")
    vfs, run = mount.vfs, scene.world.run
    old = (await run(mount.process, vfs.lookup(caller(), directory, b"f"))).ino
    await sleep(6)  # its leave ends
    assert (await scene.call("DELETE", "/fs/d/f")).status < 300
    with pytest.raises(Stale):
        await run(mount.process, vfs.open(caller(), old, os.O_RDWR))
    for _ in range(misses):
        with pytest.raises(NotFound):
            await run(mount.process, vfs.lookup(caller(), directory, b"f"))
    await scene.write("/d/f", b"back")
    return mount, directory, (await run(mount.process, vfs.lookup(caller(), directory, b"f"))).ino


@scenario(1)
async def test_it_is_opened_though_it_goes_again_and_the_kernel_does_not_keep_its_name(scene: Scene) -> None:
    mount, _, ino = await found_again(scene)
    assert mount.vfs.cache_s(ino) == 0
    assert (await scene.call("DELETE", "/fs/d/f")).status < 300
    assert not await refused(scene, mount, 0.1, open=mount.vfs.open(caller(), ino, os.O_RDWR))
    assert mount.vfs.cache_s(ino) > 0


@scenario(1)
async def test_it_is_opened_though_it_goes_again_however_late_the_answer(scene: Scene) -> None:
    mount, _, ino = await found_again(scene)
    assert (await scene.call("DELETE", "/fs/d/f")).status < 300
    assert not await refused(scene, mount, 3, open=mount.vfs.open(caller(), ino, os.O_RDWR))


@scenario(1)
async def test_it_is_opened_where_the_way_ends_before_the_answer_is_there(scene: Scene) -> None:
    mount, _, ino = await found_again(scene)
    assert (await scene.call("DELETE", "/fs/d/f")).status < 300
    call = SessionClient.call

    async def late(session: SessionClient, operation: wire.Operation, *, patient: bool = False) -> wire.Result:
        answer = await call(session, operation, patient=patient)
        if isinstance(operation, wire.Open):
            await sleep(2 * LOOK_S)
            assert mount.vfs.cache_s(ino) > 0, "the way has not ended"
        return answer

    with patch.object(SessionClient, "call", late):
        await scene.world.run(mount.process, mount.vfs.open(caller(), ino, os.O_RDWR))


@scenario(1)
async def test_it_is_opened_where_the_kernel_has_asked_again_for_what_other_threads_had_found(scene: Scene) -> None:
    mount, _, ino = await found_again(scene, misses=3)
    assert (await scene.call("DELETE", "/fs/d/f")).status < 300
    assert not await refused(scene, mount, 0.1, open=mount.vfs.open(caller(), ino, os.O_RDWR))


@scenario(1)
async def test_it_is_refused_for_a_directory_above_it_however_late_the_answer(scene: Scene) -> None:
    mount, _, ino = await found_again(scene)
    assert (await scene.call("POST", "/fs/d?op=rename&to=/e")).status < 300
    assert await refused(scene, mount, 1.5, open=mount.vfs.open(caller(), ino, os.O_WRONLY | os.O_TRUNC))
    assert await scene.read("/e/f") == b"back"


@scenario(1)
async def test_what_the_thread_looks_up_elsewhere_is_kept_and_ends_it(scene: Scene) -> None:
    mount, directory, ino = await found_again(scene)
    await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"d"))
    assert min(map(mount.vfs.cache_s, (directory, ino))) > 0
