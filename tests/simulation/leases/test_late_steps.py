"""A mount has removed or replaced a file, and a namenode hears of that late: after an eviction, a restart or a stop."""

from __future__ import annotations

import os
from asyncio import Task, create_task, sleep
from collections.abc import AsyncIterator
from functools import partial
from typing import TypeVar

import pytest

from dfslib.errors import Exists, Stale
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import Handle, LockOwner
from dfslib.wire import session as wire
from tests.cluster.harness.plain_http import Answer
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import unanswered
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_own_directories import own_directory, remove_untold
from tests.simulation.metadata.test_group import members
from tests.simulation.mounts.test_opens import restart
from tests.simulation.trials.own_directories import Program
from tests.stale import again_where_stale

T = TypeVar("T")


async def take(scene: Scene, own: Mount, directory: InodeId) -> None:
    """The mount makes the files a to c there, once others have left it alone for a while: then it is the mount's."""
    await sleep(6)
    for name in (b"a", b"b", b"c"):
        await Program(scene.world, own, directory).make(name, 1)
        await sleep(0.2)


async def old_file(scene: Scene, *, looked_up: bool = True) -> tuple[Mount, Mount, InodeId, InodeId]:
    """As `own_directory`, and the number of /own/3, which is older than the lease. `looked_up`: by the mount."""
    own, other, directory = await own_directory(scene)
    await Program(scene.world, other, directory).replace(b"3", 2)
    for mount in (other, own) if looked_up else (other,):
        file = await scene.world.run(mount.process, mount.vfs.lookup(caller(), directory, b"3"))
    await take(scene, own, directory)
    return own, other, directory, file.ino


async def write(vfs: VFS, file: InodeId) -> None:
    """In place, by its number: that recalls no directory."""
    opened = await vfs.open(caller(), file, os.O_WRONLY)
    await vfs.write(caller(), opened.handle, 0, b"new", append=False)
    await vfs.fsync(opened.handle, data_only=False)
    await vfs.release(opened.handle)


async def require_kept(scene: Scene, own: Mount, directory: InodeId, path: str = "/own/3") -> None:
    """The mount returns: the file stays as others have written it, and the mount's programs hear of their loss."""
    scene.world.network.mend()
    await sleep(15)
    assert await scene.read(path) == b"new"
    opened = await scene.world.run(own.process, own.vfs.opendir(caller(), directory))
    with pytest.raises(Stale):
        await scene.world.run(own.process, own.vfs.fsyncdir(opened.handle))


async def require_removed_across_a_restart(scene: Scene, own: Mount, directory: InodeId) -> None:
    await Program(scene.world, own, directory).remove(b"3")
    restart(scene)
    await sleep(15)
    assert not own.vfs._writeback.losses
    assert (await scene.call("GET", "/fs/own/3")).status == 404


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_late_removal_spares_a_file_that_was_put_meanwhile(scene: Scene) -> None:
    own, directory = await remove_untold(scene)
    await scene.write("/own/3", b"new")
    await require_kept(scene, own, directory)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_late_rename_replaces_no_file_that_another_mount_has_written_meanwhile(scene: Scene) -> None:
    own, other, directory, file = await old_file(scene)
    scene.cluster.cut_off(own)
    await scene.world.run(own.process, own.vfs.rename(caller(), directory, b"a", directory, b"3", 0))
    assert await Program(scene.world, other, directory).owner(b"a") == 1
    await scene.world.run(other.process, write(other.vfs, file))
    await require_kept(scene, own, directory)


@scenario(1, DFS_SESSION_GRACE="5")
async def test_the_next_namenode_spares_it_too(scene: Scene) -> None:
    own, _, directory, _ = await old_file(scene)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).remove(b"3")
    await scene.write("/own/3", b"new")
    restart(scene)
    await require_kept(scene, own, directory)


async def trash_untold(scene: Scene) -> tuple[Mount, InodeId]:
    """The mount, which is cut off, has moved /own/3 to /trash and removed it there."""
    own, _, directory = await own_directory(scene)
    trash = (await scene.world.run(own.process, own.vfs.mkdir(caller(), ROOT, b"trash", 0o777))).ino
    await sleep(6)
    for name in (b"a", b"b", b"c"):
        for one in (directory, trash):
            await Program(scene.world, own, one).make(name, 1)
        await sleep(0.2)
    scene.cluster.cut_off(own)
    await scene.world.run(own.process, own.vfs.rename(caller(), directory, b"3", trash, b"3", 0))
    await Program(scene.world, own, trash).remove(b"3")
    return own, trash


@scenario(1, DFS_SESSION_GRACE="5")
async def test_it_is_spared_where_it_was_moved_to_a_directory_that_nobody_has_asked_for(scene: Scene) -> None:
    own, trash = await trash_untold(scene)
    await scene.overwrite("/own/3", b"new")
    await require_kept(scene, own, trash, "/trash/3")


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_late_move_does_not_take_a_file_that_was_put_meanwhile(scene: Scene) -> None:
    own, trash = await trash_untold(scene)
    await scene.write("/own/3", b"new")
    await require_kept(scene, own, trash)
    assert (await scene.call("GET", "/fs/trash/3")).status == 404


@scenario(1, DFS_SESSION_GRACE="5")
async def test_a_file_that_others_write_loses_one_of_two_names(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    file = (await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"3"))).ino
    await scene.world.run(other.process, other.vfs.link(caller(), file, ROOT, b"live"))
    await take(scene, own, directory)
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).remove(b"3")
    await scene.overwrite("/own/3", b"new")
    scene.world.network.mend()
    await sleep(15)
    assert not own.vfs._writeback.losses
    assert await scene.read("/live") == b"new"


@scenario(1)
async def test_what_the_mount_has_written_before_does_not_keep_a_file(scene: Scene) -> None:
    own, _, directory, file = await old_file(scene)
    await scene.world.run(own.process, write(own.vfs, file))
    await require_removed_across_a_restart(scene, own, directory)


@scenario(1)
async def test_what_others_have_written_before_does_not_keep_a_file(scene: Scene) -> None:
    own, other, directory, file = await old_file(scene)
    await scene.world.run(other.process, write(other.vfs, file))
    await sleep(0.1)
    await require_removed_across_a_restart(scene, own, directory)


@scenario(1)
async def test_a_write_that_was_on_its_way_does_not_keep_a_file(scene: Scene) -> None:
    own, _, directory, file = await old_file(scene)
    async with unanswered((wire.Write, wire.Commit), scene.world.run(own.process, write(own.vfs, file))):
        await require_removed_across_a_restart(scene, own, directory)


@scenario(1)
async def test_a_write_that_a_listing_has_shown_does_not_keep_a_file(scene: Scene) -> None:
    own, other, directory, file = await old_file(scene, looked_up=False)
    await scene.world.run(other.process, write(other.vfs, file))
    opened = await scene.world.run(own.process, own.vfs.opendir(caller(), directory))
    await scene.world.run(own.process, own.vfs.readdir(caller(), opened.handle, 0))
    await require_removed_across_a_restart(scene, own, directory)


@scenario(1)
async def test_a_file_that_others_write_loses_its_name_while_the_directory_is_the_mounts(scene: Scene) -> None:
    own, other, directory, file = await old_file(scene)
    opened = await scene.world.run(other.process, other.vfs.open(caller(), file, os.O_WRONLY))
    await Program(scene.world, own, directory).remove(b"3")
    await scene.world.run(other.process, other.vfs.write(caller(), opened.handle, 0, b"new", append=False))
    await scene.world.run(other.process, other.vfs.fsync(opened.handle, data_only=False))
    await sleep(15)
    assert not own.vfs._writeback.losses
    assert (await scene.call("GET", "/fs/own/3")).status == 404


async def stop_during_a_recall(scene: Scene, asking: Task[T]) -> T:
    """The mount that is waited for can be heard again just behind the signal, and tells the next namenode."""
    await sleep(0.05)
    assert not asking.done()
    scene.namenode.terminate()
    await sleep(0.05)
    scene.world.network.mend()
    answer = await asking
    await sleep(15)
    return answer


@scenario(1)
async def test_a_namenode_that_stops_does_not_answer_without_a_mount_that_it_has_sent_away(scene: Scene) -> None:
    own, _ = await remove_untold(scene)
    answer = await stop_during_a_recall(scene, create_task(scene.call("PUT", "/fs/own/3", b"new")))
    assert answer.status == 503, answer
    assert not own.vfs._writeback.losses


@scenario(1)
async def test_a_program_on_another_mount_is_answered_by_the_next_namenode(scene: Scene) -> None:
    """An upload keeps the namenode that stops for longer than it waits for the mount."""

    async def slowly() -> AsyncIterator[bytes]:
        yield b"a"
        await sleep(3)

    own, other, directory = await own_directory(scene)
    uploading = create_task(scene.call("PUT", "/fs/slow", slowly()))
    scene.cluster.cut_off(own)
    await Program(scene.world, own, directory).make(b"lock", 1)
    locking = again_where_stale(partial(Program(scene.world, other, directory).make, b"lock", 2))
    with pytest.raises(Exists):
        await stop_during_a_recall(scene, create_task(locking))
    await uploading


async def put_as_the_leader_leaves(scene: Scene) -> tuple[Mount, InodeId, Task[Answer]]:
    """The leader waits for the mount when it is told to stop, and hands over only when it has answered."""
    leader, *_ = await members(scene)
    own, directory = await remove_untold(scene)
    putting = create_task(scene.call("PUT", "/fs/own/3", b"new", server=leader))
    await sleep(0.05)
    assert not putting.done()
    leader.terminate()
    return own, directory, putting


@scenario(1, namenodes=3)
async def test_a_leader_that_stops_takes_the_removal_first_from_a_mount_that_returns_in_time(scene: Scene) -> None:
    own, _, putting = await put_as_the_leader_leaves(scene)
    await sleep(0.3)
    scene.world.network.mend()
    assert (await putting).status == 201
    await sleep(15)
    assert await scene.read("/own/3") == b"new"
    assert not own.vfs._writeback.losses


@scenario(1, namenodes=3)
async def test_a_leader_that_stops_does_not_answer_without_a_mount_that_returns_late(scene: Scene) -> None:
    own, _, putting = await put_as_the_leader_leaves(scene)
    assert (await putting).status in (502, 503)
    scene.world.network.mend()
    await sleep(15)
    assert (await scene.call("GET", "/fs/own/3")).status == 404
    assert not own.vfs._writeback.losses


@scenario(1, DFS_SESSION_GRACE="5")
async def test_late_truncation_spares_what_another_mount_has_written(scene: Scene) -> None:
    own, other, directory = await own_directory(scene)
    file = (await scene.world.run(own.process, own.vfs.lookup(caller(), directory, b"3"))).ino

    async def rewrite() -> Handle:
        opened = await own.vfs.open(caller(), file, os.O_WRONLY | os.O_TRUNC)
        await own.vfs.write(caller(), opened.handle, 0, b"late", append=False)
        await own.vfs.flush(opened.handle, LockOwner(1))
        return opened.handle

    scene.cluster.cut_off(own)
    handle = await scene.world.run(own.process, rewrite())
    await scene.world.run(other.process, other.vfs.lookup(caller(), directory, b"3"))
    await scene.world.run(other.process, write(other.vfs, file))
    scene.world.network.mend()
    await sleep(15)
    assert await scene.read("/own/3") == b"new"
    assert await scene.read(f"/lost+found/{own.name}/own/3") == b"late"
    with pytest.raises(Stale):
        await scene.world.run(own.process, own.vfs.fsync(handle, data_only=False))
