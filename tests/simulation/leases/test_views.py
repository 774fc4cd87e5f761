"""What a mount keeps of the answers to its own changes is right, and is corrected when others change it."""

from __future__ import annotations

import os
from asyncio import create_task, sleep
from functools import partial
from unittest.mock import patch

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import ROOT, InodeId
from dfslib.vfs.filesystem import AttrUpdate
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_killed_programs import mount_with_files


@scenario(1)
async def test_a_directorys_new_mode_is_seen_behind_a_create_that_has_made_nothing(scene: Scene) -> None:
    world, (mount, directory) = scene.world, await mount_with_files(scene, "a")
    await scene.write("/d/b", b"")
    await sleep(1)
    await world.run(mount.process, mount.vfs.create(caller(), directory, b"b", 0o644, os.O_RDWR | os.O_CREAT))
    other = Mount(world, 5, completes=False)
    await other.start()
    await world.run(other.process, other.vfs.setattr(caller(), directory, AttrUpdate(mode=0o700), None))
    await sleep(1)
    assert (await world.run(mount.process, mount.vfs.getattr(caller(), directory, None))).mode == 0o700


@scenario(1)
async def test_a_name_is_moved_while_others_give_it_to_another_file(scene: Scene) -> None:
    world, (mount, directory) = scene.world, await mount_with_files(scene, "ab")
    await world.run(mount.process, mount.vfs.lookup(caller(), directory, b"a"))
    await sleep(10)  # its leave is over, so nothing is recalled
    world.network.cut(mount.process, scene.namenode.process)
    moving = world.start(mount.process, mount.vfs.rename(caller(), directory, b"a", directory, b"taken", 0))
    for old, new in ("ac", "ba"):
        assert (await scene.call("POST", f"/fs/d/{old}?op=rename&to=/d/{new}")).status < 300
    world.network.mend()
    await moving
    await sleep(5)
    assert await world.run(mount.process, mount.kernel.read(mount.vfs, (directory, b"c"))) == b"a"
    assert await world.run(mount.process, mount.kernel.read(mount.vfs, (directory, b"taken"))) == b"b"


@scenario(1)
async def test_a_mount_answers_when_two_directories_have_changed_places_while_it_was_away(scene: Scene) -> None:
    world, (mount, outer) = scene.world, await mount_with_files(scene, "a")

    async def find(parent: InodeId, name: bytes) -> InodeId:
        ino = (await world.run(mount.process, mount.vfs.lookup(caller(), parent, name))).ino
        mount.kernel.used.add(ino)
        return ino

    await scene.write("/d/inner/gone/f", b"")
    inner = await find(outer, b"inner")  # programs work in these two
    gone = await find(inner, b"gone")
    world.network.cut(mount.process, scene.namenode.process)
    world.network.reset_between(mount.process, scene.namenode.process)
    for old, new in (("d/inner", "inner"), ("d", "inner/d")):
        assert (await scene.call("POST", f"/fs/{old}?op=rename&to=/{new}")).status < 300
    assert (await scene.call("DELETE", "/fs/inner/gone?recursive=true")).status < 300
    await scene.write("/d/new", b"")
    world.network.mend()
    await sleep(15)
    busy = await find(ROOT, b"d")
    assert await find(inner, b"d") == outer  # Linux says ELOOP, and the mount does not hear of that
    await find(busy, b"new")
    other = Mount(world, 5, completes=True)
    await other.start()
    for name in (b"x", b"y", b"z"):  # it is given the directory, which the first mount has to forget
        await world.run(other.process, other.vfs.mkdir(caller(), busy, name, 0o755))
    await sleep(1)
    with pytest.raises((NotFound, Stale)):
        await world.run(mount.process, mount.vfs.listxattr(caller(), gone))


@scenario(1)
async def test_the_kernel_keeps_no_times_that_a_commit_has_set_back(scene: Scene) -> None:
    world, (mount, directory) = scene.world, await mount_with_files(scene, "a")
    vfs = mount.vfs

    async def write() -> None:
        attr, opened = await vfs.create(caller(), directory, b"a", 0o644, os.O_RDWR | os.O_CREAT)
        ahead_ns = 2 * attr.mtime_ns
        await vfs.setattr(caller(), attr.ino, AttrUpdate(mtime_ns=ahead_ns), None)
        await vfs.write(caller(), opened.handle, 0, b"b", append=False)
        await sleep(0.5)
        shown = await vfs.setattr(caller(), attr.ino, AttrUpdate(mode=0o600), None)
        with patch.object(mount.kernel, "invalidate_inode") as dropped:
            await vfs.fsync(opened.handle, data_only=False)
        final = await vfs.getattr(caller(), attr.ino, None)
        assert shown.mtime_ns == final.mtime_ns < ahead_ns
        assert shown.ctime_ns == final.ctime_ns or dropped.called

    await world.run(mount.process, write())


async def _mount_deep_in_a_tree(scene: Scene) -> tuple[Mount, InodeId]:
    """A program works in /t/d/e."""
    await scene.write("/t/d/e/f", b"")
    mount, directory = Mount(scene.world, 4, completes=True), ROOT
    await mount.start()
    for name in (b"t", b"d", b"e"):
        directory = (await scene.world.run(mount.process, mount.vfs.lookup(caller(), directory, name))).ino
        mount.kernel.used.add(directory)
    return mount, directory


async def _make_names(mount: Mount, directory: InodeId) -> None:
    """So many that the mount asks for the directory."""
    for name in (b"x", b"y", b"z"):
        try:
            await mount.vfs.symlink(caller(), directory, name, b"f")
        except Stale:  # the path has changed, and the kernel repeats the request
            await mount.vfs.symlink(caller(), directory, name, b"f")
        await sleep(0.1)


@scenario(1)
async def test_no_directory_of_a_removed_tree_is_given_to_a_mount(scene: Scene) -> None:
    mount, directory = await _mount_deep_in_a_tree(scene)
    with patch("dfslib.namenode.blocks.garbage.reap", return_value=0):  # it is not its turn yet
        assert (await scene.call("DELETE", "/fs/t?recursive=true")).status < 300
        await scene.world.run(mount.process, _make_names(mount, directory))
    assert not mount.vfs._writeback.completed


@scenario(1)
async def test_a_mount_gives_up_a_directory_that_it_got_while_its_tree_was_being_removed(scene: Scene) -> None:
    world, (mount, directory) = scene.world, await _mount_deep_in_a_tree(scene)
    silent = Mount(world, 5, completes=False)  # the removal waits for it
    await silent.start()
    await world.run(silent.process, silent.vfs.lookup(caller(), ROOT, b"t"))
    world.network.cut(silent.process, scene.namenode.process)
    removing = create_task(scene.call("DELETE", "/fs/t?recursive=true"))
    await sleep(0.1)
    await world.run(mount.process, _make_names(mount, directory))
    assert (await removing).status < 300
    await sleep(30)
    with pytest.raises(NotFound):
        await world.run(mount.process, mount.vfs.mkdir(caller(), directory, b"late", 0o755))


@scenario(1)
async def test_the_kernel_keeps_no_attributes_from_an_answer_that_is_repeated(scene: Scene) -> None:
    """Behind a new connection the namenode takes nothing for cached, and would tell of no change."""
    world, (mount, directory) = scene.world, await mount_with_files(scene, "a")
    vfs = mount.vfs
    await world.run(mount.process, vfs.opendir(caller(), directory))  # fchmod(2) needs no check of its path
    for call in (
        partial(vfs.mkdir, caller(), directory, b"new", 0o777),
        partial(vfs.setattr, caller(), directory, AttrUpdate(mode=0o700), None),
    ):
        world.network.cut(scene.namenode.process, mount.process)
        calling = world.start(mount.process, call())
        await sleep(0.5)
        world.network.reset_between(mount.process, scene.namenode.process)
        await sleep(0.1)
        world.network.mend()
        attr = await calling
        with patch.object(mount.kernel, "invalidate_inode") as dropped:
            await sleep(2)
        dropped.assert_any_call(attr.ino, attributes_only=True)
