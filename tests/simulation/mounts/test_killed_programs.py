"""A program is killed within a call, or waits for its answer: the mount stays right for all others."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Coroutine
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import NotFound
from dfslib.model import ROOT, InodeId
from dfslib.namenode.sessions.leases import Leases
from dfslib.vfs.filesystem import AttrUpdate, Lock, LockKind, LockOwner
from dfslib.wire import session as wire
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import answered_late, done_late
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_own_directories import slow_down_commits
from tests.simulation.mounts.test_lost_writes import close, mount_with_directory, write_new


async def mount_with_files(scene: Scene, names: str) -> tuple[Mount, InodeId]:
    """They are in /d, which is nobody's own, and have their names as their contents."""
    for name in names:
        await scene.write(f"/d/{name}", name.encode())
    mount = Mount(scene.world, 4, completes=False)
    await mount.start()
    await sleep(3)
    directory = (await scene.world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"d"))).ino
    mount.kernel.used |= {ROOT, directory}
    return mount, directory


async def kill_within(call: Coroutine[Any, Any, object]) -> None:
    """The namenode does it a little later."""
    program = asyncio.create_task(call)
    await sleep(0.1)
    program.cancel()
    await sleep(0.01)


@scenario(1)
async def test_what_a_killed_program_has_changed_is_seen(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "f")
    vfs, kernel = mount.vfs, mount.kernel
    slow_down_commits(0.3)

    async def programs() -> None:
        attr = await vfs.lookup(caller(), directory, b"f")
        for name, make in (
            (b"linked", lambda: vfs.link(caller(), attr.ino, directory, b"linked")),
            (b"created", lambda: vfs.create(caller(), directory, b"created", 0o644, os.O_WRONLY | os.O_CREAT)),
        ):
            await kill_within(make())
            await kernel.read(vfs, (directory, name))
        await sleep(5)  # until then an open is refused once
        opened = await vfs.open(caller(), attr.ino, os.O_RDONLY)
        await kill_within(vfs.setattr(caller(), attr.ino, AttrUpdate(size=0), None))
        await sleep(5)
        assert (await vfs.getattr(caller(), attr.ino, opened.handle)).size == 0

    await scene.world.run(mount.process, programs())


@scenario(1)
async def test_a_call_that_is_killed_in_a_full_connection_takes_no_other_with_it(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "abcde")
    vfs = mount.vfs

    async def programs() -> None:
        inodes = [(await vfs.lookup(caller(), directory, name.encode())).ino for name in "abcde"]
        handles = [(await vfs.open(caller(), ino, os.O_WRONLY)).handle for ino in inodes]
        for handle in handles:
            await vfs.write(caller(), handle, 0, bytes(100_000), append=False)
        scene.world.network.cut(mount.process, scene.namenode.process)
        closing = asyncio.gather(*(vfs.flush(handle, LockOwner(1)) for handle in handles))
        await sleep(0.05)
        await kill_within(vfs.setxattr(caller(), directory, b"user.a", bytes(63_000), 0))
        scene.world.network.mend()
        await closing

    await scene.world.run(mount.process, programs())


@scenario(1)
async def test_a_name_is_not_opened_as_it_was_where_others_have_seen_this_mounts_change(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "ab")
    world, vfs = scene.world, mount.vfs
    for name in (b"a", b"b"):
        await world.run(mount.process, mount.kernel.read(vfs, (directory, name)))
    with answered_late():
        exchanging = world.start(mount.process, vfs.rename(caller(), directory, b"a", directory, b"b", 2))
        await sleep(0.3)
        assert await scene.read("/d/b") == b"a"
        assert not exchanging.done()
        assert await world.run(mount.process, mount.kernel.read(vfs, (directory, b"b"))) == b"a"
        await exchanging


@scenario(1)
async def test_a_program_that_is_killed_while_it_truncates_takes_no_later_write_with_it(scene: Scene) -> None:
    mount, directory = await mount_with_directory(scene)
    world, vfs = scene.world, mount.vfs
    ino, handle = await world.run(mount.process, write_new(vfs, directory, b"first"))
    await world.run(mount.process, close(vfs, handle))
    await sleep(0.2)
    slow_down_commits(0.5)
    truncating = world.start(mount.process, vfs.setattr(caller(), ino, AttrUpdate(size=0), None))
    await sleep(0.3)
    truncating.cancel()
    await sleep(30)

    async def append() -> None:
        await vfs.statfs(ROOT)  # any answer renews its leave
        opened = await vfs.open(caller(), ino, os.O_WRONLY | os.O_APPEND)
        await vfs.write(caller(), opened.handle, 0, b"second", append=True)
        await close(vfs, opened.handle)

    await world.run(mount.process, append())
    await sleep(5)
    assert await scene.read("/d/f") == b"second"


@scenario(1)
async def test_what_a_killed_program_changes_behind_a_new_connection_is_seen(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "f")
    vfs = mount.vfs
    slow_down_commits(3)

    async def programs() -> None:
        attr = await vfs.lookup(caller(), directory, b"f")
        opened = await vfs.open(caller(), attr.ino, os.O_RDONLY)
        await kill_within(vfs.setattr(caller(), attr.ino, AttrUpdate(size=0), None))
        scene.world.network.reset_between(mount.process, scene.namenode.process)
        await sleep(1.5)
        assert (await vfs.getattr(caller(), attr.ino, opened.handle)).size == 1
        await sleep(10)
        assert (await vfs.getattr(caller(), attr.ino, opened.handle)).size == 0

    await scene.world.run(mount.process, programs())


@scenario(1)
async def test_a_name_that_a_killed_program_makes_late_takes_no_later_file_with_it(scene: Scene) -> None:
    await scene.write("/d/other", b"")
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()
    await sleep(5)
    vfs = mount.vfs

    async def programs() -> None:
        directory = (await vfs.lookup(caller(), ROOT, b"d")).ino
        await kill_within(vfs.create(caller(), directory, b"f", 0o644, os.O_RDWR | os.O_CREAT))
        for number in range(20):  # for these it would ask for the directory
            await vfs.mkdir(caller(), directory, b"%d" % number, 0o777)
        await sleep(1)
        _, handle = await write_new(vfs, directory, b"later")
        await close(vfs, handle)

    with done_late(lambda operation: getattr(operation, "name", None) == b"f"):
        await scene.world.run(mount.process, programs())
    await sleep(10)
    assert await scene.read("/d/f") == b"later"


@scenario(1, DFS_GARBAGE_DELAY="5", DFS_AUTO_SNAPSHOTS="false")
async def test_a_file_that_a_killed_program_removes_late_stays_open_without_a_link(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "f")
    vfs = mount.vfs
    slow_down_commits(0.2)

    async def programs() -> None:
        ino = (await vfs.lookup(caller(), directory, b"f")).ino
        await kill_within(vfs.unlink(caller(), directory, b"f"))
        opened = await vfs.open(caller(), ino, os.O_RDONLY)
        await sleep(2)
        assert (await vfs.getattr(caller(), ino, opened.handle)).nlink == 0
        await sleep(120)
        assert b"".join(await vfs.read(opened.handle, 0, 4)) == b"f"

    await scene.world.run(mount.process, programs())


@scenario(1)
async def test_the_mode_that_a_killed_program_gives_a_mounts_own_directory_is_seen(scene: Scene) -> None:
    mount, directory = await mount_with_directory(scene)
    vfs = mount.vfs
    slow_down_commits(0.3)

    async def programs() -> None:
        await kill_within(vfs.setattr(caller(), directory, AttrUpdate(mode=0o700), None))
        assert (await vfs.getattr(caller(), directory, None)).mode != 0o700
        await sleep(2)
        await vfs.statfs(ROOT)  # any answer renews its leave
        assert (await vfs.getattr(caller(), directory, None)).mode == 0o700

    await scene.world.run(mount.process, programs())


@scenario(1)
async def test_a_file_grows_behind_what_a_killed_program_cuts_off(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "f")
    vfs = mount.vfs
    slow_down_commits(0.3)

    async def programs() -> None:
        ino = (await vfs.lookup(caller(), directory, b"f")).ino
        handle = (await vfs.open(caller(), ino, os.O_RDWR)).handle
        await kill_within(vfs.setattr(caller(), ino, AttrUpdate(size=0), None))
        await vfs.fallocate(caller(), handle, 0, 0, 1)

    await scene.world.run(mount.process, programs())
    await sleep(5)
    assert await scene.read("/d/f") == b"\0"


@scenario(1)
async def test_what_is_synced_stays_though_a_killed_truncate_has_waited_for_another_mount(scene: Scene) -> None:
    """The other one gives its leave back: the write need not wait for it, as the truncate has."""
    mount, directory = await mount_with_files(scene, "f")
    vfs, recall = mount.vfs, Leases.recall
    other = Mount(scene.world, 5, completes=False)
    await other.start()
    await scene.world.run(other.process, other.kernel.read(other.vfs, (directory, b"f")))

    async def go_on_late(*arguments: Any) -> None:
        await recall(*arguments)
        await sleep(0.5)

    async def programs() -> None:
        ino = (await vfs.lookup(caller(), directory, b"f")).ino
        handle = (await vfs.open(caller(), ino, os.O_RDWR)).handle
        await kill_within(vfs.setattr(caller(), ino, AttrUpdate(size=0), None))
        await vfs.write(caller(), handle, 0, b"later", append=False)
        await vfs.fsync(handle, data_only=False)

    with patch.object(Leases, "recall", go_on_late):
        await scene.world.run(mount.process, programs())
    await sleep(5)
    assert await scene.read("/d/f") == b"later"


@scenario(1)
async def test_a_killed_copy_takes_nothing_along_that_is_done_to_its_source_later(scene: Scene) -> None:
    """It waits for a mount that has read the target, and is cut off."""
    mount, directory = await mount_with_files(scene, "abcd")
    world, vfs = scene.world, mount.vfs
    other = Mount(world, 5, completes=False)
    await other.start()
    for name in (b"b", b"d"):
        await world.run(other.process, other.kernel.read(other.vfs, (directory, name)))
    world.network.cut(other.process, scene.namenode.process)

    async def programs() -> None:
        inodes = [(await vfs.lookup(caller(), directory, name.encode())).ino for name in "abcd"]
        a, b, c, d = [(await vfs.open(caller(), ino, os.O_RDWR)).handle for ino in inodes]
        for source, target in ((a, b), (c, d)):
            await kill_within(vfs.copy_range(caller(), source, 0, target, 0, 1))
        await vfs.write(caller(), a, 0, b"later", append=False)
        await asyncio.gather(close(vfs, a), vfs.setattr(caller(), inodes[2], AttrUpdate(size=0), c))

    await world.run(mount.process, programs())
    await sleep(5)
    assert [await scene.read("/d/b"), await scene.read("/d/d")] == [b"a", b"c"]


@scenario(1)
async def test_what_is_being_cut_off_is_not_read_as_zeros(scene: Scene) -> None:
    """The namenode has done it, and not answered: first to a program that waits, then to one that is killed."""
    mount, directory = await mount_with_files(scene, "f")
    vfs = mount.vfs

    async def programs() -> None:
        ino = (await vfs.lookup(caller(), directory, b"f")).ino
        handle = (await vfs.open(caller(), ino, os.O_RDWR)).handle
        await vfs.write(caller(), handle, 0, b"first", append=False)
        await vfs.fsync(handle, data_only=False)
        cutting = asyncio.create_task(vfs.setattr(caller(), ino, AttrUpdate(size=4), handle))
        await sleep(0.1)
        assert b"".join(await vfs.read(handle, 0, 9)) in (b"first", b"firs")
        await cutting
        await kill_within(vfs.setattr(caller(), ino, AttrUpdate(size=1), handle))
        await vfs.write(caller(), handle, 4, b"+", append=True)
        assert b"".join(await vfs.read(handle, 0, 9)) in (b"firs+", b"f+")

    with answered_late():
        await scene.world.run(mount.process, programs())


@scenario(1)
async def test_a_killed_unlink_takes_no_later_file_with_it(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "abc")
    vfs = mount.vfs

    async def programs() -> None:
        await kill_within(vfs.unlink(caller(), directory, b"a"))
        await vfs.rename(caller(), directory, b"b", directory, b"a", 0)
        await kill_within(vfs.unlink(caller(), directory, b"c"))
        with pytest.raises(NotFound):  # else `>>` would write into a file that is about to go
            await vfs.lookup(caller(), directory, b"c")

    with done_late(lambda operation: isinstance(operation, wire.Unlink)):
        await scene.world.run(mount.process, programs())
    await sleep(5)
    assert await scene.read("/d/a") == b"b"


@scenario(1)
async def test_a_killed_programs_lock_goes_behind_its_truncate(scene: Scene) -> None:
    mount, directory = await mount_with_files(scene, "f")
    vfs = mount.vfs

    async def program() -> None:
        ino = (await vfs.lookup(caller(), directory, b"f")).ino
        handle = (await vfs.open(caller(), ino, os.O_RDWR)).handle
        await vfs.set_lock(handle, LockOwner(1), Lock(LockKind.WRITE, 0, 9, 1), flock=False, wait=False)
        await kill_within(vfs.setattr(caller(), ino, AttrUpdate(size=0), handle))
        await close(vfs, handle)

    with done_late(lambda operation: isinstance(operation, wire.SetAttr)):
        await scene.world.run(mount.process, program())
    assert await scene.read("/d/f") == b""
