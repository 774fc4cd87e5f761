"""What a mount keeps of the answers to its own changes is right, and is corrected when others change it."""

from __future__ import annotations

import os
from asyncio import sleep

from dfslib.mount.filesystem import AttrUpdate
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
from tests.simulation.test_killed_programs import mount_with_files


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
