"""Programs on several mounts make the same directories, as `mkdir -p` does, while nobody renames or removes any.

The kernel does not repeat mkdir(2) where the lookup of its last name is answered ESTALE: the program would see it.
"""

from __future__ import annotations

from asyncio import gather, sleep
from contextlib import suppress
from random import Random

from dfslib.errors import Exists, NotFound
from dfslib.model import ROOT, InodeId
from tests.simulation.cluster import Mount
from tests.simulation.kernel import caller
from tests.simulation.scenario import scenario
from tests.simulation.scene import Scene

TREES = 30


async def directory_in(mount: Mount, parent: InodeId, name: bytes) -> InodeId:
    """It is made where it is missing."""
    with suppress(NotFound):
        return await mount.kernel.lookup(mount.vfs, (parent, name))
    with suppress(Exists):
        return (await mount.vfs.mkdir(caller(), parent, name, 0o755)).ino
    return await mount.kernel.lookup(mount.vfs, (parent, name))


async def make_path(mount: Mount, directory: InodeId, path: str, chance: Random, step_s: float) -> InodeId:
    for name in path.encode().split(b"/"):
        await sleep(chance.choice((0, 0, 1, 5, 20)) * chance.random() * step_s)
        directory = await directory_in(mount, directory, name)
    return directory


async def make_trees_together(scene: Scene, *, has_working_directory: bool) -> None:
    world = scene.world
    chance, step_s = Random(world.chance.getrandbits(32)), world.network.delay_s
    mounts = [Mount(world, number, completes=True) for number in (4, 5, 6)]
    for mount in mounts:
        await mount.start()
    await sleep(6)

    async def by_all(begins: list[InodeId], path: str) -> list[InodeId]:
        makers = zip(mounts * 2, begins, strict=True)
        return await gather(*(world.run(one.process, make_path(one, at, path, chance, step_s)) for one, at in makers))

    begins = [ROOT] * 2 * len(mounts)
    if has_working_directory:
        begins = await by_all(begins, "work")
        assert (await scene.call("POST", "/fs/work?op=rename&to=/moved")).status < 300
        await sleep(10)  # no name leads there for the kernels
    for number in range(TREES):
        assert len(set(await by_all(begins, f"{number}/a/b/c/d"))) == 1


@scenario(1)
async def test_from_the_root(scene: Scene) -> None:
    await make_trees_together(scene, has_working_directory=False)


@scenario(1)
async def test_from_a_working_directory_that_was_moved_long_ago(scene: Scene) -> None:
    await make_trees_together(scene, has_working_directory=True)
