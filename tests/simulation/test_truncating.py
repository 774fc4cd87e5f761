"""truncate(2) cuts the file that has the name now, as open(2) finds it."""

from __future__ import annotations

from asyncio import sleep

from dfslib.model import ROOT
from dfslib.mount.filesystem import AttrUpdate
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene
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
