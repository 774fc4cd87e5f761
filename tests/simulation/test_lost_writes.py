"""What a mount has taken is not lost without its writer hearing of it, and nothing is built on what is lost."""

from __future__ import annotations

import os
from asyncio import sleep
from unittest.mock import patch

import pytest

from dfslib.errors import InputOutput, NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.filesystem import Handle, LockOwner
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.wire.session import Commit
from tests.simulation.cluster import Mount
from tests.simulation.held_changes import held
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene, blocks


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


async def sync_across_a_restart(scene: Scene, *, is_block_lost: bool) -> None:
    """The only datanode starts anew, and reports its blocks, while the commit of one is on its way."""
    (mount, directory), (datanode,) = await mount_with_directory(scene), scene.datanodes

    async def restart() -> None:
        scene.kill(datanode)
        if is_block_lost:
            (block,) = blocks(datanode).values()
            block.unlink()
        datanode.start()
        await sleep(1)

    async def program(vfs: VFS) -> None:
        _, handle = await write_new(vfs, directory, bytes(200_000))
        await vfs.flush(handle, LockOwner(1))
        await vfs.fsync(handle, data_only=False)

    with held(lambda operation: isinstance(operation, Commit), before=restart):
        await scene.world.run(mount.process, program(mount.vfs))


@scenario(1)
async def test_fsync_fails_for_a_block_that_was_lost_before_its_commit(scene: Scene) -> None:
    with pytest.raises(InputOutput, match="lost before it was on disk"):
        await sync_across_a_restart(scene, is_block_lost=True)


@scenario(1)
async def test_fsync_succeeds_where_the_next_process_has_the_block(scene: Scene) -> None:
    await sync_across_a_restart(scene, is_block_lost=False)
