"""truncate(2) cuts the file that has the name now, as open(2) finds it, and nothing undoes that."""

from __future__ import annotations

import os
from asyncio import sleep
from collections.abc import Callable
from unittest.mock import patch

from dfslib.model import ROOT, InodeId
from dfslib.vfs.filesystem import AttrUpdate
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.mounts.test_killed_programs import mount_with_files
from tests.stale import again_where_stale


@scenario(1)
async def test_a_log_that_another_host_has_just_rotated_is_not_cut(scene: Scene) -> None:
    world, mount = scene.world, Mount(scene.world, 4, completes=True)
    await scene.write("/log", b"old lines")
    await mount.start()
    await sleep(6)
    cached = [await world.run(mount.process, mount.vfs.lookup(caller(), ROOT, b"log"))]
    await sleep(2)
    world.network.cut(scene.namenode.process, mount.process)
    assert (await scene.call("POST", "/fs/log?op=rename&to=/log.1")).status < 300
    await scene.write("/log", b"new lines")

    async def truncate() -> None:
        attr = cached.pop() if cached else await mount.vfs.lookup(caller(), ROOT, b"log")
        await mount.vfs.setattr(caller(), attr.ino, AttrUpdate(size=3), None)

    world.later(0.1, world.network.mend)
    await world.run(mount.process, again_where_stale(truncate))
    assert (await scene.read("/log"), await scene.read("/log.1")) == (b"new", b"old lines")


@scenario(1)
async def test_the_kernel_is_not_shown_an_end_that_has_been_cut_off_meanwhile(scene: Scene) -> None:
    world, (mount, directory) = scene.world, await mount_with_files(scene, "a")
    ino = (await world.run(mount.process, mount.vfs.lookup(caller(), directory, b"a"))).ino
    mount.kernel.used.add(ino)
    first = await world.run(mount.process, mount.vfs.open(caller(), ino, os.O_RDWR))
    assert (await scene.call("POST", "/fs/d/a?op=append", b"more")).status < 300
    await sleep(1)
    shown = []

    async def show_late(_: InodeId, size: Callable[[], int]) -> None:
        shown.append(size())
        await mount.vfs.setattr(caller(), ino, AttrUpdate(size=2), first.handle)
        shown.append(size())

    with patch.object(mount.kernel, "show_end", show_late):
        await world.run(mount.process, mount.vfs.open(caller(), ino, os.O_RDONLY))
    assert shown == [5, 2]
