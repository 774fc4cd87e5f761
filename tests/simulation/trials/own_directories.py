"""A mount that has a directory to itself is not heard of any more, and another one works there after its eviction."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final, TypeVar

from dfslib.errors import NotFound
from dfslib.model import ROOT, InodeId
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Cluster, Mount, World
from tests.simulation.harness.kernel import caller

T = TypeVar("T")
_FOLDER: Final = b"own"
_FILES: Final = 5
"""By then the directory is the mount's."""
_LAST: Final = b"4"
_BETWEEN_S: Final = 0.2
_AT_ONCE_S: Final = 0.3
_SILENT_S: Final = 5.0
_SETTLED_S: Final = 10.0


class Program:
    """It works in one directory, through one mount."""

    def __init__(self, world: World, mount: Mount, directory: InodeId) -> None:
        self._world = world
        self._mount = mount
        self._directory = directory

    async def replace(self, name: bytes, owner: int) -> None:
        """By a new file."""
        await self.remove(name)
        await self.make(name, owner)

    async def make(self, name: bytes, owner: int) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
        made = self._mount.vfs.create(caller(owner), self._directory, name, 0o666, flags)
        _, opened = await self._run(made)
        await self._run(self._mount.vfs.release(opened.handle))

    async def remove(self, name: bytes) -> None:
        await self._run(self._mount.vfs.unlink(caller(), self._directory, name))

    async def owner(self, name: bytes) -> int:
        """0 where it is not there."""
        with suppress(NotFound):
            return (await self._run(self._mount.vfs.lookup(caller(), self._directory, name))).uid
        return 0

    async def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return await self._world.run(self._mount.process, work)


async def part(world: World, cluster: Cluster) -> bool:
    """False where the directory was not given to the mount, and nothing could be seen. Raises Broken."""
    own, other = (Mount(world, number, completes=completes) for number, completes in ((4, True), (5, False)))
    for mount in (own, other):
        await mount.start()
    try:
        directory = (await world.run(own.process, own.vfs.mkdir(caller(), ROOT, _FOLDER, 0o777))).ino
        first, second = Program(world, own, directory), Program(world, other, directory)
        for number in range(_FILES):
            await first.make(b"%d" % number, 1)
            await asyncio.sleep(_BETWEEN_S)
        await world.run(own.process, own.vfs.syncfs())  # else the last name may be on its way, and be cut off too
        cluster.cut_off(own)
        removing = asyncio.create_task(first.remove(b"0"))
        await asyncio.sleep(_AT_ONCE_S)
        if not removing.done():
            world.network.mend()
            await removing
            return False
        await second.replace(b"0", 2)
        await second.replace(_LAST, 2)
        looking = asyncio.create_task(first.owner(_LAST))
        await asyncio.sleep(_SILENT_S)
        if looking.done():
            raise Broken(f"{own.name} relies on what others may have changed since it was heard of")
        world.network.mend()
        if await looking != 2:
            raise Broken(f"{own.name} does not see what others have changed")
        await asyncio.sleep(_SETTLED_S)
        if await second.owner(b"0") != 2:
            raise Broken(f"what {own.name} has told late is done to what others have made since")
        return True
    finally:
        for mount in (own, other):
            mount.process.end()
