"""What a mount has taken is not lost without its writer hearing of it, and nothing is built on what is lost."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.errors import InputOutput, NoSpace
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.blocks.pack import Packed, Packer
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.service import Service
from dfslib.tree.operations.contents import Write
from dfslib.tree.operations.operation import Operation
from dfslib.vfs.filesystem import Handle, LockOwner
from dfslib.wire.session import STEP_BYTES_MAX, Commit
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.held_changes import held
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene, blocks

TOO_LARGE_TO_QUEUE = bytes(STEP_BYTES_MAX + 1)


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
        ino, handle = await write_new(vfs, directory, TOO_LARGE_TO_QUEUE)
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
        _, handle = await write_new(vfs, directory, TOO_LARGE_TO_QUEUE)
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


async def sync_as_a_reader(vfs: VFS) -> None:
    """Of /f."""
    attr = await vfs.lookup(caller(), ROOT, b"f")
    opened = await vfs.open(caller(), attr.ino, os.O_RDONLY)
    await vfs.fsync(opened.handle, data_only=False)


@scenario(1, DFS_LOG_COPIES="1")
async def test_the_fsync_of_a_reader_fails_for_a_lost_block_whose_commit_is_not_answered(scene: Scene) -> None:
    """As where the writer's session ends right behind the commit."""
    writer, reader = (Mount(scene.world, number, completes=False) for number in range(2))
    (datanode,), is_committed, run = scene.datanodes, asyncio.Event(), Service.run
    await writer.start()
    await reader.start()

    async def run_late(service: Service, operation: Operation, context: Context) -> object:
        if not isinstance(operation, Write):
            return await run(service, operation, context)
        scene.kill(datanode)
        (block,) = blocks(datanode).values()
        block.unlink()
        datanode.start()
        await sleep(4)
        await run(service, operation, context)
        is_committed.set()
        return await asyncio.Event().wait()

    async def program(vfs: VFS) -> None:
        await close(vfs, (await write_new(vfs, ROOT, bytes(200_000)))[1])

    with patch.object(Service, "run", run_late), pytest.raises(InputOutput, match="lost before it was on disk"):
        scene.world.start(writer.process, program(writer.vfs))
        await is_committed.wait()
        await scene.world.run(reader.process, sync_as_a_reader(reader.vfs))


async def sync_in_a_lost_pack(scene: Scene, *, is_committed_first: bool) -> None:
    """The only datanode starts anew without a pack, which is in flight for the commit of another file."""
    mount, (datanode,), store = Mount(scene.world, 4, completes=False), scene.datanodes, Packer.store
    await mount.start()
    packs, together, is_shared, is_lost = set(), asyncio.Barrier(3), asyncio.Event(), asyncio.Event()

    async def stored(packer: Packer, *arguments: Any, sync: bool) -> Packed:
        await together.wait()
        packed = await store(packer, *arguments, sync=sync)
        if packed.ref.block in packs:
            is_shared.set()
            await asyncio.Event().wait()
        packs.add(packed.ref.block)
        if not is_committed_first:
            await is_lost.wait()
        return packed

    async def lose() -> None:
        await is_shared.wait()
        await sleep(0.05)
        scene.kill(datanode)
        for block in blocks(datanode).values():
            block.unlink()
        datanode.start()
        await sleep(1)
        is_lost.set()

    async def program(vfs: VFS, name: bytes) -> None:
        _, opened = await vfs.create(caller(), ROOT, name, 0o644, os.O_WRONLY | os.O_CREAT)
        await vfs.write(caller(), opened.handle, 0, bytes(1000), append=False)
        await vfs.flush(opened.handle, LockOwner(1))
        await is_lost.wait()
        await vfs.fsync(opened.handle, data_only=False)

    with patch.object(Deferral, "admit", return_value=None), patch.object(Packer, "store", stored):
        programs = [scene.world.start(mount.process, program(mount.vfs, b"%d" % number)) for number in range(3)]
        await lose()
        await sleep(10)
    errors = [one.exception() for one in programs if one.done()]
    assert errors
    assert all(isinstance(error, InputOutput) for error in errors), errors


@scenario(1)
async def test_fsync_fails_for_a_pack_that_was_lost_before_its_first_commit(scene: Scene) -> None:
    await sync_in_a_lost_pack(scene, is_committed_first=False)


@scenario(1)
async def test_fsync_fails_for_a_pack_that_was_lost_between_its_commits(scene: Scene) -> None:
    await sync_in_a_lost_pack(scene, is_committed_first=True)
