"""A program has come by a name that another client has just changed, and the answer comes long behind that news."""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep

from dfslib.errors import Stale
from dfslib.mount.filesystem import AttrUpdate
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
from tests.simulation.test_killed_programs import mount_with_files
from tests.simulation.test_opens import answers_held_back


async def refused_behind(scene: Scene, method: str, path: str, *, loses_connection: bool = False) -> set[str]:
    """Which calls on /d and /d/f have the kernel walk its path again."""
    mount, directory = await mount_with_files(scene, "f")
    world, vfs = scene.world, mount.vfs
    ino = (await world.run(mount.process, vfs.lookup(caller(), directory, b"f"))).ino
    await sleep(5)  # its leave ends, so the change does not wait for it
    world.network.cut(scene.namenode.process, mount.process)
    assert (await scene.call(method, path)).status < 300
    await sleep(1.5)
    calls = {
        "open": vfs.open(caller(1), ino, os.O_RDONLY),
        "truncate": vfs.setattr(caller(2), ino, AttrUpdate(size=0), None),
        "chmod": vfs.setattr(caller(3), ino, AttrUpdate(mode=0o600), None),
        "listxattr": vfs.listxattr(caller(4), ino),
        "opendir": vfs.opendir(caller(5), directory),
        "lookup": vfs.lookup(caller(6), directory, b"missing"),
    }
    with answers_held_back():
        tasks = {name: world.start(mount.process, call) for name, call in calls.items()}
        await sleep(0.01)
        if loses_connection:
            world.network.reset_between(mount.process, scene.namenode.process)
        world.network.mend()
        await sleep(4)
    await asyncio.wait(tasks.values())
    return {name for name, task in tasks.items() if isinstance(task.exception(), Stale)}


@scenario(1)
async def test_the_file_was_renamed(scene: Scene) -> None:
    assert await refused_behind(scene, "POST", "/fs/d/f?op=rename&to=/d/g") == {"open", "truncate"}
    assert await scene.read("/d/g") == b"f"


@scenario(1)
async def test_the_news_was_lost_with_the_connection(scene: Scene) -> None:
    refused = await refused_behind(scene, "POST", "/fs/d/f?op=rename&to=/d/g", loses_connection=True)
    assert refused >= {"open", "truncate"}


@scenario(1)
async def test_the_file_is_gone(scene: Scene) -> None:
    assert await refused_behind(scene, "DELETE", "/fs/d/f") == {"open", "truncate", "chmod", "listxattr"}


@scenario(1)
async def test_the_directory_was_renamed(scene: Scene) -> None:
    assert await refused_behind(scene, "POST", "/fs/d?op=rename&to=/e") == {"open", "truncate", "opendir", "lookup"}


@scenario(1)
async def test_another_name_was_changed(scene: Scene) -> None:
    assert not await refused_behind(scene, "PUT", "/fs/d/other")
