"""The disks of namenodes fail at syncs and work again, and later the power goes.

A namenode that starts in between reads from the kernel what its disk has never got (Rebello et al., "Can Applications
Recover from fsync Failures?", USENIX ATC 2020). Each file that was acknowledged, or read, has to stay.

LMDB takes a single namenode's log at once here, and no page leaves the cache: what `local_log.sync_log` does after a
failed sync is tested on a real disk (tests/contract/test_lmdb_failing_disk.py).
"""

from __future__ import annotations

import asyncio
import itertools
from asyncio import sleep
from contextlib import AbstractContextManager, suppress
from random import Random
from typing import Final
from unittest.mock import patch

from dfslib.namenode.replication.log import segments
from dfslib.runtime.disk import write_at
from tests.simulation.harness.clients import Broken, HttpFiles, Missing, Unknown
from tests.simulation.harness.cluster import World
from tests.simulation.harness.processes import CURRENT
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation

_ROUNDS: Final = 3
_WRITERS: Final = 2
_SIZES: Final = (10, 3000, 10_000)
"""Bytes of a file. They go into the log, where the last ones fill pages that no later record touches."""
_TRIES_S: Final = 0.5
"""A writer gives up before the namenode is back, and looks what has come of its request."""
_FAILS_S: Final = (0.02, 0.3, 2.0)
"""Up to so long: for one sync, until the namenode has ended, or for its next starts, too."""


class _Files:
    """Each is written once, so that no later write hides its loss."""

    def __init__(self, world: World, chance: Random) -> None:
        self._world = world
        self._chance = chance
        self.promised: dict[str, bytes] = {}
        """Contents by path."""

    async def write(self, client: HttpFiles) -> None:
        """Until it is cancelled."""
        for number in itertools.count():
            path, data = f"{client.name}/{number}", self._chance.randbytes(self._chance.choice(_SIZES))
            if await _is_written(client, path, data):
                self._world.tell(f"{path} is there")
                self.promised[path] = data
            await sleep(self._chance.uniform(0, 0.3))

    async def check(self, client: HttpFiles) -> None:
        """Raises Broken, and Unknown for a file that cannot be read."""
        for path, data in self.promised.items():
            try:
                if await client.get(path) != data:
                    raise Broken(f"{path} has other bytes than were written")
            except Missing:
                raise Broken(f"{path} was there, and is gone") from None


async def _is_written(client: HttpFiles, path: str, data: bytes) -> bool:
    """Put the file; whether a namenode says that it has it."""
    with suppress(Unknown):
        await client.put(path, data)
        return True
    while True:
        try:
            await client.ask("HEAD", path)
        except Unknown:
            continue
        except Missing:
            return False
        return True


def _rewrites_seen() -> AbstractContextManager[object]:
    """A disk knows a write by the bytes that have changed, and a member of a group writes the same ones anew."""

    def write(fd: int, data: bytes, offset: int) -> None:
        write_at(fd, data, offset)
        disk = CURRENT.get().disk
        assert disk is not None
        disk.dirtied(fd, offset, len(data))

    return patch.object(segments, "write_at", write)


async def _fail(scene: Scene, chance: Random) -> None:
    """The disks of some namenodes, for a while: as those work, or start, or stop."""
    namenodes = scene.cluster.namenodes
    failing = chance.sample(namenodes, chance.randint(1, len(namenodes)))
    if chance.random() < 0.4:
        for one in failing:
            chance.choice((one.kill, one.terminate))(away_s=0.01)
        await sleep(chance.uniform(0, 0.15))
    for one in failing:
        scene.world.tell(f"the disk of {one.name} fails")
        one.disk.is_failing = True
    await sleep(chance.uniform(0, chance.choice(_FAILS_S)))
    for one in failing:
        scene.world.tell(f"the disk of {one.name} works again")
        one.disk.is_failing = False


async def fail_syncs(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("failed syncs")
    scene = await Scene.begin(world, chance.choice((1, 1, 3)), 2, {"DFS_LOG_COPIES": chance.choice("01")})
    files = _Files(world, simulation.chance("files"))
    with _rewrites_seen():
        async with asyncio.TaskGroup() as group:
            clients = [HttpFiles(world, number, tries_s=_TRIES_S) for number in range(_WRITERS)]
            writers = [group.create_task(files.write(client)) for client in clients]
            for _ in range(_ROUNDS):
                await sleep(chance.uniform(0, 1))
                await _fail(scene, chance)
                await sleep(chance.uniform(0, chance.choice((0.2, 1.0, 4.0))))
                for server in chance.choice((scene.cluster.namenodes, scene.cluster.servers)):
                    server.kill(loses_power=True)
                await sleep(1)
                await scene.until(scene.all_alive, "the cluster is back")
            for writer in writers:
                writer.cancel()
    await files.check(HttpFiles(world, _WRITERS))
    await scene.until(scene.is_healthy, "the cluster is whole")
    if damage := [line for line in world.warnings if "damaged" in line]:
        raise Broken(f"no bit has changed, so a namenode has relied on what its disk never had: {damage[0]}")
