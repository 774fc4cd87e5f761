"""Two mounts and an HTTP client append lines to one file, and in some seeds empty it, while the mounts read it.

Each read has to give whole lines, each once, and of each writer those that it wrote in a row. Where nobody empties the
file, it has all that its own mount had appended when it began.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Final

from dfslib.errors import Unavailable
from dfslib.model import ROOT, InodeId
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.wire import session as wire
from tests.simulation.harness.clients import Broken, HttpFiles
from tests.simulation.harness.cluster import Mount, World
from tests.simulation.harness.disturbances import late_layouts
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.stale import again_where_stale

_NAME: Final = "file"
_STEPS: Final = 40
"""Of each writer."""
_EMPTIES: Final = 0.2
"""Of a writer's steps, in the seeds that have such."""
_RECORD: Final = 16
_ALL: Final = 1 << 30


class _Lines:
    """What was written, and what a read may give of it."""

    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self.is_emptied = chance.random() < 0.5
        self._are_alike = chance.random() < 0.5
        """In length, as records are: then different contents have the same size."""
        self._written: dict[bytes, tuple[str, int]] = {}

    def make(self, writer: str, number: int) -> bytes:
        length = self._chance.randrange(20) + (wire.INLINE_MAX if self._chance.random() < 0.05 else 0)
        text = f"{writer} {number} "
        line = f"{text.ljust(_RECORD, '.') if self._are_alike else text + '.' * length}\n".encode()
        self._written[line] = writer, number
        return line

    def check(self, reader: str, content: bytes, appended: int) -> None:
        """`appended`: so many lines the reader's mount had taken before. Raises Broken."""
        numbers: dict[str, list[int]] = defaultdict(list)
        for line in content.splitlines(keepends=True):
            if line not in self._written:
                raise Broken(f"{reader} reads {line[:60]!r}, which nobody wrote")
            writer, number = self._written[line]
            numbers[writer].append(number)
        for writer, found in numbers.items():
            first = found[0] if self.is_emptied else 0
            if found != list(range(first, first + len(found))):
                raise Broken(f"{reader} reads these lines of {writer}: {found}")
        if not self.is_emptied and len(numbers[reader]) < appended:
            raise Broken(f"{reader} has appended {appended} lines, and reads {len(numbers[reader])} of them")


class _Programs:
    """Those of one mount."""

    def __init__(self, world: World, mount: Mount, lines: _Lines, chance: Random) -> None:
        self._world, self._vfs, self._lines, self._chance = world, mount.vfs, lines, chance
        self._mount, self._name = mount, mount.name
        self._pause_s = chance.choice((0.002, 0.01, 0.05))
        self._ino, self._handle = InodeId(0), Handle(0)
        self._appended = 0

    async def work(self) -> None:
        await again_where_stale(self._open)
        with late_layouts(self._mount, self._chance, self._pause):
            writing = asyncio.create_task(self._write())
            await asyncio.gather(writing, *(self._repeat(act, writing) for act in (self._read, self._read, self._stat)))

    async def _open(self) -> None:
        self._ino = (await self._vfs.lookup(caller(), ROOT, _NAME.encode())).ino
        self._handle = (await self._vfs.open(caller(), self._ino, os.O_RDWR)).handle

    async def _write(self) -> None:
        for _ in range(_STEPS):
            await self._pause()
            if self._lines.is_emptied and self._chance.random() < _EMPTIES:
                self._world.tell(f"{self._name} empties the file")
                await self._vfs.setattr(caller(), self._ino, AttrUpdate(size=0), self._handle)
                continue
            end, line = await self._stat(), self._lines.make(self._name, self._appended)
            self._world.tell(f"{self._name} appends line {self._appended}")
            await self._vfs.write(caller(), self._handle, end, line, append=True)
            self._appended += 1
            if self._chance.random() < 0.5:
                self._vfs._files.seal()  # as the mount's timer does, beside whatever comes next

    async def _repeat(self, act: Callable[[], Awaitable[object]], writing: asyncio.Task[None]) -> None:
        while not writing.done():
            await self._pause()
            with suppress(Unavailable):
                await act()

    async def _read(self) -> None:
        appended = self._appended
        self._world.tell(f"{self._name} reads")
        self._lines.check(self._name, b"".join(await self._vfs.read(self._handle, 0, _ALL)), appended)

    async def _stat(self) -> int:
        return (await self._vfs.getattr(caller(), self._ino, self._handle)).size

    async def _pause(self) -> None:
        await sleep(self._chance.uniform(0, self._pause_s))


async def _append(world: World, client: HttpFiles, lines: _Lines, chance: Random) -> None:
    pause_s = chance.choice((0.002, 0.01, 0.05))
    for number in range(_STEPS):
        await sleep(chance.uniform(0, pause_s))
        world.tell(f"{client.name} appends line {number}")
        await client.ask("POST", _NAME, "op=append", lines.make(client.name, number))


async def _reset(scene: Scene, mount: Mount, after_s: float) -> None:
    await sleep(after_s)
    scene.world.tell(f"the connection of {mount.name} is reset")
    scene.world.network.reset_between(mount.process, scene.namenode.process)


async def read_beside_changes(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("reads")
    scene, client, lines = await Scene.begin(world, 1, 2, {}), HttpFiles(world, 0), _Lines(chance)
    await client.put(_NAME, b"")
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    for mount in mounts:
        await mount.start()
    await asyncio.gather(
        *(world.run(mount.process, _Programs(world, mount, lines, chance).work()) for mount in mounts),
        _append(world, client, lines, chance),
        *(_reset(scene, chance.choice(mounts), chance.uniform(0, 0.5)) for _ in range(chance.randrange(3))),
    )
