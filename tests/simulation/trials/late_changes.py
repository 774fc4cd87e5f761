"""Mounts and HTTP clients change and read a few names; the namenode does a mount's changes late, and answers late.

Others see such a change long before the mount that has asked for it. One order has to explain every answer.
"""

from __future__ import annotations

import asyncio
from asyncio import sleep
from contextlib import AbstractContextManager
from random import Random
from typing import Any, Final
from unittest.mock import patch

from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions.requests import Requests
from dfslib.wire import session as wire
from tests.simulation.harness.clients import Broken, Files, HttpFiles, MountFiles
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials import registers
from tests.simulation.trials.trees import DIRECTORIES, Trees
from tests.simulation.trials.workload import Registers

_WORK_S: Final = 30.0
_LATE_S: Final = (0.0, 0.0, 0.3, 2.0)
"""The longest that a change, or its answer, is held up. The last one outlasts SETTLING_S
(dfslib/vfs/cache/dentries.py)."""
_AWAITED: Final = (wire.Create, wire.Write, wire.Link, wire.Rename, wire.Unlink, wire.Rmdir)
"""Changes that a program waits for. Others are not held up: a mount would lose its lease on its own directories."""
_READERS: Final = 2
"""So many programs only read, on each mount and as the HTTP client."""


def _late(chance: Random) -> AbstractContextManager[object]:
    change = Requests.change

    async def late(*arguments: Any) -> Any:
        if not isinstance(arguments[-1], _AWAITED):
            return await change(*arguments)
        await sleep(chance.uniform(0, chance.choice(_LATE_S)))
        try:
            return await change(*arguments)
        finally:
            await sleep(chance.uniform(0, chance.choice(_LATE_S)))

    return patch.object(Requests, "change", late)


def _held_up(chance: Random) -> AbstractContextManager[object]:
    """Linux has the dentries of a rename, and waits for the lookup of its target or for the lock of an inode."""
    rename = VFS.rename

    async def held_up(*arguments: Any) -> None:
        await sleep(chance.uniform(0, chance.choice(_LATE_S)))
        await rename(*arguments)

    return patch.object(VFS, "rename", held_up)


async def change_late(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("late changes")
    await Scene.begin(world, 1, 1, {})
    names, trees, client = Registers(world, folders=1), Trees(world), HttpFiles(world, 0)
    await names.make_folders(client)
    await trees.make_folder(client)
    mounts = []
    for number in range(2):
        mount = Mount(world, number, completes=chance.random() < 0.5)
        await mount.start()
        mounts.append(MountFiles(world, mount))
    everybody: list[Files] = [client, *mounts]
    end_s = world.loop.time() + _WORK_S
    with _late(chance), _held_up(chance):
        async with asyncio.TaskGroup() as group:
            for files in everybody:
                for work in (names.work, *[names.look] * _READERS):
                    group.create_task(work(files, Random(chance.random()), end_s))
            for files, other, home in zip(mounts, reversed(mounts), DIRECTORIES, strict=False):
                group.create_task(trees.work(files, other, home, Random(chance.random()), end_s))
    for files in everybody:
        await names.read_all(files)
    for files in mounts:
        await trees.read_all(files)
    if wrong := [*registers.check(names.history), *trees.check()]:
        raise Broken("\n".join(wrong))
