"""Programs on several mounts make the same directories, as `mkdir -p` does, while nobody renames or removes any.

The kernel repeats mkdir(2) once if the MKDIR request is answered ESTALE (do_mkdirat in fs/namei.c). The program sees an
ESTALE from the lookup of the last name, or from the second attempt.
"""

from __future__ import annotations

from asyncio import gather, sleep
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random

from dfslib.errors import Exists, NotFound, Stale
from dfslib.model import ROOT, InodeId
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene

TREES = 30


async def walk_again(mount: Mount, directory: InodeId, names: list[bytes]) -> InodeId:
    """Resolve a path without the kernel's cache, as LOOKUP_REVAL does."""
    for name in names:
        mount.kernel.unlinked((directory, name))
        directory = await mount.kernel.lookup(mount.vfs, (directory, name))
    return directory


async def directory_in(mount: Mount, parent: InodeId, name: bytes, retry: Callable[[], Awaitable[InodeId]]) -> InodeId:
    """Return the directory, and create it if it is missing. `retry` resolves the parent's path again."""
    with suppress(NotFound):
        return await mount.kernel.lookup(mount.vfs, (parent, name))
    with suppress(Exists):
        with suppress(Stale):
            return (await mount.vfs.mkdir(caller(), parent, name, 0o755)).ino
        assert await retry() == parent
        with suppress(NotFound):
            return await walk_again(mount, parent, [name])
        return (await mount.vfs.mkdir(caller(), parent, name, 0o755)).ino
    return await mount.kernel.lookup(mount.vfs, (parent, name))


async def make_path(mount: Mount, start: InodeId, path: str, chance: Random, step_s: float) -> InodeId:
    directory, names = start, path.encode().split(b"/")
    for depth, name in enumerate(names):
        await sleep(chance.choice((0, 0, 1, 5, 20)) * chance.random() * step_s)
        directory = await directory_in(mount, directory, name, partial(walk_again, mount, start, names[:depth]))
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
