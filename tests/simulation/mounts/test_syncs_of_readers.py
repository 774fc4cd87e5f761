"""An fsync holds for what other hosts have written, also where the namenode has not told the mount of that."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Awaitable, Callable
from random import Random
from unittest.mock import patch

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from tests.simulation.harness.clients import close
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.stale import again_where_stale

SIZE = 200_000


async def open_file(vfs: VFS, flags: int = 0) -> tuple[InodeId, Handle]:
    attr = await vfs.lookup(caller(), ROOT, b"f")
    return attr.ino, (await vfs.open(caller(), attr.ino, os.O_RDWR | flags)).handle


async def fill(vfs: VFS, byte: bytes) -> None:
    _, handle = await open_file(vfs)
    await vfs.write(caller(), handle, 0, byte * SIZE, append=False)
    await close(vfs, handle)


async def require_kept(
    scene: Scene, before_fsync: Callable[[VFS, InodeId, Handle], Awaitable[object]], *, reconnects: bool = False
) -> None:
    """A mount is told of the first change to a file that it has open, and of no other until it asks again. Behind a
    new connection it is told of none."""
    writer, reader = (Mount(scene.world, number, completes=False) for number in (4, 5))
    await writer.start()
    await reader.start()
    await scene.write("/f", b"old")
    run = scene.world.run
    ino, handle = await run(reader.process, open_file(reader.vfs))
    if reconnects:
        scene.world.network.reset_between(reader.process, scene.namenode.process)
    else:
        await run(writer.process, fill(writer.vfs, b"1"))
    await sleep(0.5)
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


@scenario()
async def test_where_it_has_lost_its_connection_before(scene: Scene) -> None:
    await require_kept(scene, lambda *_: sleep(0.05), reconnects=True)


async def take_a_step(vfs: VFS, ino: InodeId, handle: Handle, chance: Random) -> None:
    match chance.randrange(16):
        case 0:
            await vfs.read(handle, 0, 10)
        case 1:
            await vfs.getattr(caller(), ino, handle)
        case 2:
            await vfs.setattr(caller(), ino, chance.choice((AttrUpdate(size=SIZE), AttrUpdate(mode=0o666))), handle)
        case 3:
            await vfs.copy_range(caller(), handle, 0, handle, 100_000, 70_000)
        case 4:
            await close(vfs, (await again_where_stale(lambda: open_file(vfs)))[1])
        case _:  # the namenode's log has a small write, and the datanodes' memory a larger one
            offset, size = chance.choice(((0, 70_000), (SIZE - 1, 1)))
            await vfs.write(caller(), handle, offset, bytes(size), append=False)
            await vfs.flush(handle, LockOwner(1))


@pytest.mark.slow
@scenario()
async def test_whatever_two_mounts_have_done_before_one_after_the_other_or_together(scene: Scene) -> None:
    """A power cut tries one fsync. So this asks the namenode, behind each of hundreds, what is in memory only."""
    mounts, chance = [Mount(scene.world, number, completes=False) for number in (4, 5)], scene.world.chance
    await scene.write("/f", b"old")
    programs = []
    for mount in mounts:
        await mount.start()
        # The note of an access has the namenode tell of changes again, and would hide that it has stopped.
        programs.append((mount, *await scene.world.run(mount.process, open_file(mount.vfs, os.O_NOATIME))))
    with patch.object(Unsynced, "note", autospec=True, side_effect=Unsynced.note) as note:
        await scene.world.run(mounts[0].process, fill(mounts[0].vfs, b"1"))
    unsynced: Unsynced = note.call_args.args[0]
    for _ in range(2000):
        if chance.random() < 0.02:
            scene.world.network.reset_between(chance.choice(mounts).process, scene.namenode.process)
        if chance.random() < 0.6:
            some = chance.sample(programs, chance.randint(1, 2))
            steps = ((one, take_a_step(one.vfs, ino, handle, chance)) for one, ino, handle in some)
            await asyncio.gather(*(scene.world.run(one.process, step) for one, step in steps))
            continue
        await sleep(0.02)  # for what the namenode has told to arrive
        mount, ino, handle = chance.choice(programs)
        await scene.world.run(mount.process, mount.vfs.fsync(handle, data_only=False))
        assert not unsynced.noted(ino), mount.name
