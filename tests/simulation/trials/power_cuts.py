"""Datanodes lose their power between a program's writes and its fsync, and come back one by one.

What was only written may be gone then, and fsync has to say so. A file for which it has succeeded has to be whole,
also when all have lost their power once more.
"""

from __future__ import annotations

import asyncio
import itertools
import os
from asyncio import sleep
from contextlib import suppress
from random import Random
from typing import Final

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import Handle
from tests.simulation.harness.clients import Broken, HttpFiles, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import Mount, World
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.stale import again_where_stale

_CUTS: Final = 5
_PROGRAMS: Final = 4
_SIZES: Final = (3000, 70_000, 70_000)
"""Bytes of a write: into the namenode's log, and into a block."""
_PAUSES_S: Final = (0.01, 0.5, 3.0)
"""Up to so long. The namenode has datanodes sync within seconds."""


class _Program:
    """Writes one file after the other. `promised`: the contents of those that it has synced, by name."""

    def __init__(self, world: World, mounts: list[MountFiles], number: int, chance: Random) -> None:
        self._world, self._mounts, self._chance = world, mounts, chance
        self._names = (f"{number}-{count}" for count in itertools.count())
        self._name, self._content = "", b""
        self.promised: dict[str, bytes] = {}

    async def work(self, is_over: asyncio.Event) -> None:
        while not is_over.is_set():
            self._name, self._content = next(self._names), b""
            with suppress(Unknown):
                for step in self._chance.choices((self._write, self._write, self._copy), k=self._chance.randrange(3)):
                    await self._chance.choice(self._mounts).do(step)
                    await self._pause()
                await self._chance.choice(self._mounts).do(self._sync)
                self._world.tell(f"{self._name} is synced, with {len(self._content)} bytes")
                self.promised[self._name] = self._content
            await self._pause()

    async def _write(self, vfs: VFS) -> None:
        handle = await _open(vfs, self._name)
        try:
            await self._append(vfs, handle)
        finally:
            await close(vfs, handle)

    async def _copy(self, vfs: VFS) -> None:
        """It goes on with a new file, which shares the blocks."""
        if not self._content:
            return await self._write(vfs)
        source, self._name = await _open(vfs, self._name), next(self._names)
        try:
            target = await _open(vfs, self._name)
            try:
                self._world.tell(f"{self._name} is a copy")
                copied = await vfs.copy_range(caller(), source, 0, target, 0, len(self._content))
                self._content = self._content[:copied]
            finally:
                await close(vfs, target)
        finally:
            await close(vfs, source)

    async def _sync(self, vfs: VFS) -> None:
        handle = await _open(vfs, self._name)
        try:
            for _ in range(self._chance.randrange(3)):
                await self._append(vfs, handle)
                await self._pause()
            await vfs.fsync(handle, data_only=False)
        finally:
            await close(vfs, handle)

    async def _append(self, vfs: VFS, handle: Handle) -> None:
        data = self._chance.randbytes(self._chance.choice(_SIZES))
        self._world.tell(f"{self._name} gets {len(data)} bytes")
        await vfs.write(caller(), handle, len(self._content), data, append=False)
        self._content += data

    async def _pause(self) -> None:
        await sleep(self._chance.uniform(0, self._chance.choice(_PAUSES_S)))


async def _open(vfs: VFS, name: str) -> Handle:
    flags = os.O_RDWR | os.O_CREAT
    return (await again_where_stale(lambda: vfs.create(caller(), ROOT, name.encode(), 0o644, flags)))[1].handle


async def _cut_power(scene: Scene, chance: Random) -> None:
    """Of all datanodes or some, whose disks may have failed before; the namenodes may end with them."""
    datanodes = scene.datanodes
    if chance.random() < 0.3:
        datanodes = chance.sample(datanodes, chance.randint(1, len(datanodes)))
    if chance.random() < 0.3:
        for one in datanodes:
            scene.world.tell(f"the disk of {one.name} fails")
            one.disk.is_failing = True
        await sleep(chance.uniform(0, 2))
        for one in datanodes:
            one.disk.is_failing = False
        await sleep(chance.uniform(0, 0.5))
    for one in datanodes:
        one.kill(chance.randrange(20), loses_power=True, away_s=chance.uniform(0.1, chance.choice((0.5, 5.0))))
    if chance.random() < 0.5:
        for one in scene.cluster.namenodes:
            one.kill(chance.randrange(100), loses_power=chance.random() < 0.5, away_s=chance.uniform(0.1, 2))


async def cut_power(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("power cuts")
    settings = {"DFS_REPLICATION": chance.choice(("all", "2", "1")), "DFS_SUSPECT_AFTER": "2"}
    scene = await Scene.begin(world, chance.choice((1, 1, 1, 3)), chance.choice((2, 3)), settings)
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    for mount in mounts:
        await mount.start()
    files, is_over = [MountFiles(world, mount) for mount in mounts], asyncio.Event()
    programs = [_Program(world, files, number, simulation.chance(f"program {number}")) for number in range(_PROGRAMS)]
    async with asyncio.TaskGroup() as group:
        for program in programs:
            group.create_task(program.work(is_over))
        for _ in range(_CUTS):
            await sleep(chance.uniform(0, chance.choice((1.0, 4.0, 8.0))))
            await _cut_power(scene, chance)
        is_over.set()
    await scene.until(scene.all_back, "the cluster is back")
    for server in scene.cluster.servers:
        server.kill(loses_power=True)
    await sleep(2)
    await scene.until(scene.all_back, "the cluster is back for good")
    client = HttpFiles(world, 0)
    for name, content in (one for program in programs for one in program.promised.items()):
        try:
            if await client.get(name) != content:
                raise Broken(f"{name} was synced, and has other bytes")
        except (Missing, Unknown):
            raise Broken(f"{name} was synced, and cannot be read") from None
