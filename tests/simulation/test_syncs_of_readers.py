"""An fsync holds for what other hosts have written, also where the namenode has not told the mount of that."""

from __future__ import annotations

import os
from asyncio import sleep
from collections.abc import Awaitable, Callable
from unittest.mock import patch

from dfslib.model import ROOT, InodeId
from dfslib.mount.filesystem import AttrUpdate, Handle
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.unsynced import Unsynced
from tests.simulation.clients import close
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene

SIZE = 200_000


async def open_file(vfs: VFS) -> tuple[InodeId, Handle]:
    attr = await vfs.lookup(caller(), ROOT, b"f")
    return attr.ino, (await vfs.open(caller(), attr.ino, os.O_RDWR)).handle


async def fill(vfs: VFS, byte: bytes) -> None:
    _, handle = await open_file(vfs)
    await vfs.write(caller(), handle, 0, byte * SIZE, append=False)
    await close(vfs, handle)


async def require_kept(scene: Scene, before_fsync: Callable[[VFS, InodeId, Handle], Awaitable[object]]) -> None:
    """A mount is told of the first change to a file that it has open, and of no other until it asks again."""
    writer, reader = (Mount(scene.world, number, completes=False) for number in (4, 5))
    await writer.start()
    await reader.start()
    await scene.write("/f", b"old")
    run = scene.world.run
    ino, handle = await run(reader.process, open_file(reader.vfs))
    await run(writer.process, fill(writer.vfs, b"1"))
    await sleep(0.05)
    await run(reader.process, reader.vfs.fsync(handle, data_only=False))

    async def program() -> None:
        await before_fsync(reader.vfs, ino, handle)
        await reader.vfs.fsync(handle, data_only=False)

    with patch.object(Unsynced, "sync", autospec=True, side_effect=Unsynced.sync) as sync:
        await run(writer.process, fill(writer.vfs, b"2"))
        await run(reader.process, program())
    sync.assert_awaited()
    for datanode in scene.datanodes:
        datanode.kill(loses_power=True, away_s=1)
        datanode.process.end()
    await sleep(40)
    assert (await scene.read("/f"))[:SIZE] == b"2" * SIZE


@scenario()
async def test_where_it_has_read_the_bytes(scene: Scene) -> None:
    await require_kept(scene, lambda vfs, _, handle: vfs.read(handle, 0, SIZE))


@scenario()
async def test_where_it_has_set_the_size_behind_them(scene: Scene) -> None:
    await require_kept(scene, lambda vfs, ino, handle: vfs.setattr(caller(), ino, AttrUpdate(size=2 * SIZE), handle))


@scenario()
async def test_where_it_has_done_nothing_else(scene: Scene) -> None:
    await require_kept(scene, lambda *_: sleep(0.05))
