"""A mount that is told to forget a directory opens nothing by a name that others have changed meanwhile."""

from __future__ import annotations

import os
from asyncio import Event, create_task, sleep
from unittest.mock import patch

import pytest

from dfslib.errors import Stale
from dfslib.model import ROOT
from dfslib.namenode.sessions.lease_table import Holder
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.leases.test_late_answers import refused
from tests.simulation.mounts.test_killed_programs import mount_with_files
from tests.simulation.trials.own_directories import Program


async def open_behind_a_rename(scene: Scene, path: str, renamed: str, *, has_lease: bool) -> None:
    """The directory `top/given` is going to be one mount's. The other one knows the path, and hears of that late."""
    world = scene.world
    assert (await scene.call("POST", "/fs/top/given/below?op=mkdir&parents=true")).status == 201
    await scene.write(f"/{path}", b"old")
    taking, knowing = Mount(world, 4, completes=True), Mount(world, 5, completes=False)
    for mount in (taking, knowing):
        await mount.start()
    await sleep(6)
    way = [ROOT]
    for name in path.encode().split(b"/"):
        way.append((await world.run(knowing.process, knowing.vfs.lookup(caller(), way[-1], name))).ino)
    opened = await world.run(knowing.process, knowing.vfs.open(caller(), way[-1], os.O_RDONLY))
    await world.run(knowing.process, knowing.vfs.release(opened.handle))
    await sleep(0.1 if has_lease else 2)
    scene.world.network.cut(scene.namenode.process, knowing.process)
    await until_asked_to_forget(Program(world, taking, way[2]))
    assert (await scene.call("POST", f"/fs/{renamed}?op=rename&to=/moved")).status < 300
    opening = world.start(knowing.process, knowing.vfs.open(caller(), way[-1], os.O_RDONLY))
    await sleep(0.1)
    world.network.mend()
    with pytest.raises(Stale):
        await opening


async def until_asked_to_forget(program: Program) -> None:
    """It makes files until its mount wants their directory."""
    is_asked, forget = Event(), Holder.recall_cache

    def watched(*arguments):
        is_asked.set()
        return forget(*arguments)

    async def make() -> None:
        for number in range(100):
            if not is_asked.is_set():
                await program.make(b"%d" % number, 1)

    with patch.object(Holder, "recall_cache", watched):
        making = create_task(make())
        await is_asked.wait()
    making.cancel()


@scenario(1)
async def test_a_name_in_the_directory(scene: Scene) -> None:
    await open_behind_a_rename(scene, "top/given/file", "top/given/file", has_lease=False)


@scenario(1)
async def test_a_name_above_the_directory(scene: Scene) -> None:
    await open_behind_a_rename(scene, "top/given/file", "top", has_lease=False)


@scenario(1)
async def test_a_name_on_the_way_to_a_file_that_is_opened_without_asking(scene: Scene) -> None:
    await open_behind_a_rename(scene, "top/given/below/file", "top/given/below", has_lease=True)


async def open_by_a_kept_page(scene: Scene, *, by_kernel: bool) -> None:
    """A name is forgotten between opendir(3) and readdir(3), and others change it then."""

    async def forget() -> None:
        if by_kernel:
            vfs.forget(ino)
        else:
            assert await vfs._kernel.forget_directory(directory)

    mount, directory = await mount_with_files(scene, "f")
    world, vfs = scene.world, mount.vfs
    ino = (await world.run(mount.process, vfs.lookup(caller(), directory, b"f"))).ino
    opened = await world.run(mount.process, vfs.opendir(caller(), directory))
    await world.run(mount.process, forget())
    await sleep(10)
    await world.run(mount.process, vfs.readdir(caller(), opened.handle, 0))
    await sleep(5)  # its leave ends, so the change does not wait for it
    world.network.cut(scene.namenode.process, mount.process)
    assert (await scene.call("POST", "/fs/d/f?op=rename&to=/moved")).status < 300
    assert await refused(scene, mount, 0.1, open=vfs.open(caller(), ino, os.O_RDONLY))


@scenario(1)
async def test_a_name_that_an_open_directory_gives_again(scene: Scene) -> None:
    await open_by_a_kept_page(scene, by_kernel=False)


@scenario(1)
async def test_a_name_that_the_kernel_has_forgotten_by_itself(scene: Scene) -> None:
    await open_by_a_kept_page(scene, by_kernel=True)
