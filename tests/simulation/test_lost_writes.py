"""What a mount has taken is not lost without its writer hearing of it, and nothing is built on what is lost."""

from __future__ import annotations

import os
from asyncio import sleep
from unittest.mock import patch

import pytest

from dfslib.errors import NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.filesystem import AttrUpdate, Handle, LockOwner
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.write import BlockWriter
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
from tests.simulation.test_own_directories import slow_down_commits


async def mount_with_directory(scene: Scene) -> tuple[Mount, InodeId]:
    """It is /d, and the mount's own."""
    mount = Mount(scene.world, 4, completes=True)
    await mount.start()
    directory = await scene.world.run(mount.process, mount.vfs.mkdir(caller(), ROOT, b"d", 0o777))
    await sleep(0.3)
    return mount, directory.ino


async def write_new(vfs: VFS, directory: InodeId, data: bytes) -> tuple[InodeId, Handle]:
    attr, opened = await vfs.create(caller(), directory, b"f", 0o644, os.O_WRONLY | os.O_CREAT)
    await vfs.write(caller(), opened.handle, 0, data, append=False)
    return attr.ino, opened.handle


async def close(vfs: VFS, handle: Handle) -> None:
    await vfs.flush(handle, LockOwner(1))
    await vfs.release(handle)


@scenario(1)
async def test_the_close_of_a_child_takes_no_error_from_the_writer(scene: Scene) -> None:
    mount, directory = await mount_with_directory(scene)

    async def program(vfs: VFS) -> None:
        ino, handle = await write_new(vfs, directory, bytes(200_000))
        for call in (
            lambda: vfs.flush(handle, LockOwner(2)),
            lambda: vfs.link(caller(), ino, directory, b"g"),
            lambda: vfs.rename(caller(), directory, b"f", directory, b"g", 0),
            lambda: vfs.flush(handle, LockOwner(1)),
            lambda: vfs.fsync(handle, data_only=False),
        ):
            with pytest.raises(NoSpace):
                await call()
        await close(vfs, handle)

    with patch.object(BlockWriter, "grant", side_effect=NoSpace):
        await scene.world.run(mount.process, program(mount.vfs))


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
