"""A directory is leased to one mount while another has cached names in it. The other must not read its old cache."""

from __future__ import annotations

from asyncio import sleep
from contextlib import suppress
from typing import Final

from dfslib.model import ROOT
from tests.simulation.harness.clients import Broken, Missing, MountFiles
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.simulation.trials.own_directories import Program

_ROUNDS: Final = 3
_READS: Final = 3
"""Enough for the reader to open the file from its cache."""
_FILES_MAX: Final = 100
"""A mount gets the directory after a few files."""


async def read_after_grants(simulation: Simulation) -> None:
    """Run one seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("grants")
    scene = await Scene.begin(world, 1, 1, {})
    holder, other = Mount(world, 0, completes=True), Mount(world, 1, completes=False)
    for mount in (holder, other):
        await mount.start()
    for number in range(_ROUNDS):
        directory = (await world.run(other.process, other.vfs.mkdir(caller(), ROOT, b"%d" % number, 0o777))).ino
        writer, reader, path = Program(world, holder, directory), MountFiles(world, other), f"{number}/name"
        await writer.make(b"name", 1)
        for _ in range(_READS):
            await reader.get(path)
            await sleep(0.1)
        for filler in range(_FILES_MAX):
            await writer.make(b"%d" % filler, 1)
            await sleep(chance.uniform(0.1, 0.3))
            if holder.vfs._writeback._keys.has_names(directory):
                break
        else:
            raise Broken(f"{holder.name} does not get a directory that it alone changes")
        scene.cluster.cut_off(holder)  # delays the flush of its next operation
        world.later(chance.uniform(0.05, 0.5), world.network.mend)
        await writer.remove(b"name")
        with suppress(Missing):
            await reader.get(path)
            raise Broken(f"{other.name} reads its cache of a directory that is leased to {holder.name}")
