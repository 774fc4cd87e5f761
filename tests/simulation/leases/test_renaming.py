"""A name is used while the same mount renames it: Linux checks one that it has without the directory's lock."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from functools import partial
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import InodeId
from dfslib.mount.vfs import VFS
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.cache.dentries import _FORGOTTEN_S, SETTLING_S
from dfslib.wire import session as wire
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import answered_late, done_late
from tests.simulation.harness.kernel import EXCHANGE, caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_killed_programs import mount_with_files


async def exchange_twice(scene: Scene, slow: type[wire.Lookup | wire.Rename]) -> None:
    """The first time beside a lookup. `slow` is asked first, and answered last."""
    mount, directory = await mount_with_files(scene, "abx")
    vfs, call = mount.vfs, SessionClient.call

    async def answer_late(session: SessionClient, operation: wire.Operation, **options: Any) -> wire.Result:
        answer = await call(session, operation, **options)
        await sleep(0.5 if isinstance(operation, slow) else 0)
        return answer

    async def exchange() -> None:
        await vfs.rename(caller(), directory, b"a", directory, b"b", EXCHANGE)

    async def look_up() -> None:
        await vfs.lookup(caller(), directory, b"b")

    async def programs() -> list[bytes]:
        files = [await vfs.lookup(caller(), directory, name) for name in (b"a", b"b")]
        first, second = (look_up, exchange) if slow is wire.Lookup else (exchange, look_up)
        with patch.object(SessionClient, "call", answer_late):
            waiting = asyncio.create_task(first())
            await sleep(0.2)
            await second()
            await waiting
        await vfs.rename(caller(), directory, b"x", directory, b"y", 0)  # of an unknown one: it forgets its tree
        await exchange()
        for file in files:  # with these it answers lookups by itself
            await vfs.getattr(caller(), file.ino, None)
        return [await mount.kernel.read(vfs, (directory, name)) for name in (b"a", b"b")]

    assert await scene.world.run(mount.process, programs()) == [b"a", b"b"]


@scenario(1)
async def test_a_name_that_is_found_exchanged_already_is_not_moved_again(scene: Scene) -> None:
    """Seed 770366 of `any`."""
    await exchange_twice(scene, wire.Rename)


@scenario(1)
async def test_a_name_from_before_an_exchange_is_not_believed_behind_it(scene: Scene) -> None:
    await exchange_twice(scene, wire.Lookup)


def forget(mount: Mount, directory: InodeId) -> None:
    """Another mount is to be given the directory. A rename there has the dentries already."""
    mount.vfs._leases.cache.forget_names(directory)
    with mount.vfs._names.forgetting_below(directory):
        pass


async def read_on(scene: Scene, mount: Mount, directory: InodeId, name: bytes) -> bytes:
    return await scene.world.run(mount.process, mount.kernel.read(mount.vfs, (directory, name)))


async def open_behind_others(scene: Scene, mount: Mount, directory: InodeId, *, reads_first: bool) -> None:
    """The mount renames /d/a, and reads it when others have seen the new name. `reads_first`: before that, too."""
    world, vfs, read = scene.world, mount.vfs, partial(read_on, scene, mount, directory, b"a")
    with done_late(lambda operation: isinstance(operation, wire.Rename)), answered_late():
        renaming = world.start(mount.process, vfs.rename(caller(), directory, b"a", directory, b"b", 0))
        await sleep(0.1)
        if reads_first:
            assert await read() == b"a"
        await sleep(0.8)
        assert await scene.read("/d/b") == b"a"
        with pytest.raises(NotFound):
            await read()
        assert not renaming.done()
        await renaming


@scenario(1)
async def test_a_name_that_is_learnt_during_its_rename_is_not_opened_once_it_has_gone(scene: Scene) -> None:
    """Seed 845114 of `any`."""
    await open_behind_others(scene, *await mount_with_files(scene, "a"), reads_first=True)


@scenario(1)
async def test_a_name_that_is_forgotten_before_its_rename_is_not_opened_once_it_has_gone(scene: Scene) -> None:
    """The last moment for which the mount remembers it passes during the rename."""
    mount, directory = await mount_with_files(scene, "a")
    await scene.world.run(mount.process, mount.kernel.lookup(mount.vfs, (directory, b"a")))
    forget(mount, directory)
    await sleep(_FORGOTTEN_S - 0.5)
    await open_behind_others(scene, mount, directory, reads_first=False)


@scenario(1)
async def test_a_name_is_not_opened_once_it_has_gone_however_long_the_kernel_takes_to_forget_it(scene: Scene) -> None:
    """It drops no name in a directory while a rename lasts there."""
    mount, directory = await mount_with_files(scene, "ax")
    world, vfs, read = scene.world, mount.vfs, partial(read_on, scene, mount, directory, b"a")
    assert await read() == b"a"
    await sleep(10)  # its leave is over, so nothing is recalled
    with answered_late(2 * _FORGOTTEN_S):
        renaming = world.start(mount.process, mount.kernel.rename(vfs, directory, b"x", b"y"))
        await sleep(0.3)
        vfs._leases.cache.forget_names(directory)
        forgetting = world.start(mount.process, vfs._kernel.forget_directory(directory))
        await sleep(_FORGOTTEN_S + 1)
        assert (await scene.call("POST", "/fs/d/a?op=rename&to=/d/b")).status < 300
        with pytest.raises(NotFound):
            await read()
        assert not forgetting.done()
        await asyncio.gather(renaming, forgetting)


async def open_target_that_has_gone_on(scene: Scene, flags: int = 0, *, is_forgotten: bool = False) -> None:
    """The mount renames /d/a to /d/b, and others rename that before it has the answer. Linux drops the name only when
    the rename has let go of the directory, and a program may be quicker."""
    mount, directory = await mount_with_files(scene, "ab")
    world, vfs = scene.world, mount.vfs
    moved, _ = [await world.run(mount.process, vfs.lookup(caller(), directory, name)) for name in (b"a", b"b")]
    await sleep(10)  # its leave is over, so nothing is recalled
    if is_forgotten:
        forget(mount, directory)
    with answered_late():
        renaming = world.start(mount.process, vfs.rename(caller(), directory, b"a", directory, b"b", flags))
        await sleep(0.3)
        assert (await scene.call("POST", "/fs/d/b?op=rename&to=/d/c")).status < 300
        assert not renaming.done()
        await renaming
    with pytest.raises(Stale):
        await world.run(mount.process, vfs.open(caller(), moved.ino, os.O_WRONLY | os.O_TRUNC))
    assert await scene.read("/d/c") == b"a"


@scenario(1)
async def test_a_file_is_not_opened_by_a_new_name_that_others_have_changed_already(scene: Scene) -> None:
    """`late_changes` has found it."""
    await open_target_that_has_gone_on(scene)


@scenario(1)
async def test_a_file_is_not_opened_by_an_exchanged_name_that_others_have_changed_already(scene: Scene) -> None:
    await open_target_that_has_gone_on(scene, EXCHANGE)


@scenario(1)
async def test_nor_is_it_opened_by_that_name_where_the_old_one_was_forgotten(scene: Scene) -> None:
    await open_target_that_has_gone_on(scene, is_forgotten=True)


@scenario(1)
async def test_a_file_that_is_found_by_the_old_name_during_a_rename_does_not_get_the_new_one(scene: Scene) -> None:
    """Seed 1346574775 of `late_changes`, in which the model of the kernel moved it."""
    mount, directory = await mount_with_files(scene, "a")
    world, read = scene.world, partial(read_on, scene, mount, directory)
    assert await read(b"a") == b"a"
    await sleep(10)  # its leave is over, so nothing is recalled
    with answered_late():
        renaming = world.start(mount.process, mount.kernel.rename(mount.vfs, directory, b"a", b"b"))
        await sleep(0.3)
        assert (await scene.call("PUT", "/fs/d/a", b"other")).status < 300
        assert await read(b"a") == b"other"
        assert not renaming.done()
        await renaming
    assert [await read(b"b"), await read(b"a")] == [b"a", b"other"]


async def rename_old_dentry(
    scene: Scene, *pairs: tuple[bytes, bytes], flags: int = 0, is_evicted: bool = False
) -> None:
    """Linux has the dentry of /d/a, and is held up before it asks the mount to rename each of the pairs.
    Others give the name to another file, and during each rename a program here finds that one by its name."""
    mount, directory = await mount_with_files(scene, "abk")
    world, read, rename = scene.world, partial(read_on, scene, mount, directory), VFS.rename
    assert await read(b"a") == b"a"
    if is_evicted:
        with mount.vfs._names.forgetting_below(directory):
            pass  # as if the expiry were still queued behind the rename
    turns = asyncio.Semaphore(0)

    async def held_up(*arguments: Any) -> None:
        await turns.acquire()
        await rename(*arguments)

    name = b"a"
    with patch.object(VFS, "rename", held_up):
        calls = [world.start(mount.process, mount.kernel.rename(mount.vfs, directory, *one, flags)) for one in pairs]
        for old, new in ("a", "z"), ("k", "a"):
            assert (await scene.call("POST", f"/fs/d/{old}?op=rename&to=/d/{new}")).status < 300
        for pair, call in zip(pairs, calls, strict=True):
            assert await read(name) == b"k"
            turns.release()
            await call
            (name,) = set(pair) - {name}
    await sleep(3 * SETTLING_S)  # nothing is suspect any more
    assert await read(name) == b"k"


@scenario(1)
async def test_a_new_name_does_not_lead_to_the_file_that_had_the_old_one_before(scene: Scene) -> None:
    await rename_old_dentry(scene, (b"a", b"b"))


@scenario(1)
async def test_nor_does_an_exchanged_name_lead_there(scene: Scene) -> None:
    await rename_old_dentry(scene, (b"b", b"a"), flags=EXCHANGE)


@scenario(1)
async def test_nor_does_it_lead_there_where_the_old_name_was_evicted(scene: Scene) -> None:
    await rename_old_dentry(scene, (b"a", b"b"), is_evicted=True)


@scenario(1)
async def test_nor_does_the_name_that_the_next_rename_gives(scene: Scene) -> None:
    await rename_old_dentry(scene, (b"a", b"b"), (b"b", b"c"))


@scenario(1)
async def test_a_suspicion_ends_though_the_mount_goes_on_renaming(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "abk")
    world, vfs = scene.world, mount.vfs

    async def exchange() -> list[InodeId]:
        await mount.kernel.rename(vfs, directory, b"a", b"b", EXCHANGE)
        return [await mount.kernel.lookup(vfs, (directory, name)) for name in (b"a", b"b")]

    await world.run(mount.process, exchange())
    await sleep(10)  # its leave is over, so nothing is recalled
    with answered_late():
        overtaken = world.start(mount.process, exchange())
        await sleep(0.3)
        assert (await scene.call("POST", "/fs/d/k?op=rename&to=/d/b")).status < 300
        files = await overtaken
    assert any(map(vfs._names.may_be_stale, files))
    for _ in range(20):
        await sleep(SETTLING_S / 4)
        files = await world.run(mount.process, exchange())
    assert not any(map(vfs._names.may_be_stale, files))
