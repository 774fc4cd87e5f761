"""Programs open, keep and remove a few files, and are killed, while the namenode goes and comes within its grace.

The namenode and a mount each count the opens of a file. Where the namenode counts too few, a program loses a file that
it has open; where it counts too many, a removed file stays.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from random import Random
from typing import Final

from dfslib.errors import DfsError, NotFound, Stale, Unavailable
from dfslib.model import ROOT, InodeId
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.disturbances import GRACE_S, disturb
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation

_SETTINGS: Final = {"DFS_SESSION_GRACE": str(GRACE_S), "DFS_GARBAGE_DELAY": "2", "DFS_AUTO_SNAPSHOTS": "false"}
_NAMES: Final = (b"a", b"b", b"c")
_MOUNTS: Final = ((True,), (True,), (False,), (False, False))
"""Whether each completes names itself. One that does may lose them to others while it is away (orders.py)."""
_PROGRAMS: Final = 4
"""On each mount."""
_ROUNDS: Final = 3
_CALLS: Final = 12
"""Of a program in a round."""
_SWEPT_S: Final = 30.0
"""By then the namenode has removed what has no name and is not open."""


class Programs:
    """Those of one mount."""

    def __init__(self, scene: Scene, mount: Mount, directory: InodeId, chance: Random) -> None:
        self.mount = mount
        self._world = scene.world
        self._vfs = mount.vfs
        self._directory = directory
        self._chance = chance
        self._closes = chance.choice((0.2, 0.45, 0.7))
        """So often a call is followed by a close."""
        self._kept: dict[Handle, InodeId] = {}

    async def work(self) -> None:
        await asyncio.gather(*(self._program() for _ in range(_PROGRAMS)))

    async def _program(self) -> None:
        for _ in range(_CALLS):
            await sleep(self._chance.choice((0, 0.002, 0.03)))
            act = self._chance.choice((self._create, self._create, self._open, self._open, self._remove, self._replace))
            name = self._chance.choice(_NAMES)
            killed_s = self._chance.choice((None, None, None, self._chance.uniform(0, 0.01)))
            try:
                async with asyncio.timeout(killed_s):
                    outcome: object = await act(name)
            except (TimeoutError, NotFound, Stale, Unavailable) as error:
                outcome = repr(error)
            self._world.tell(f"{self.mount.name} {act.__name__[1:]} {name.decode()} -> {outcome}")
            if self._kept and self._chance.random() < self._closes:
                await self._close(self._chance.choice(list(self._kept)))

    async def _create(self, name: bytes) -> InodeId:
        attr, opened = await self._vfs.create(caller(), self._directory, name, 0o644, os.O_RDWR | os.O_CREAT)
        try:
            if self._chance.random() < 0.5:
                await self._vfs.write(caller(), opened.handle, 0, name, append=False)
                await self._vfs.flush(opened.handle, LockOwner(1))
            else:
                await self._vfs.setattr(caller(), attr.ino, AttrUpdate(mode=0o600), opened.handle)
        except (NotFound, Stale) as error:
            raise self._lost(attr.ino, error) from error
        finally:
            self._kept[opened.handle] = attr.ino
        return attr.ino

    async def _open(self, name: bytes) -> InodeId:
        attr = await self._vfs.lookup(caller(), self._directory, name)
        opened = await self._vfs.open(caller(), attr.ino, self._chance.choice((os.O_RDONLY, os.O_RDWR)))
        self._kept[opened.handle] = attr.ino
        return attr.ino

    async def _remove(self, name: bytes) -> None:
        await self._vfs.lookup(caller(), self._directory, name)
        await self._vfs.unlink(caller(), self._directory, name)

    async def _replace(self, name: bytes) -> None:
        other = self._chance.choice([one for one in _NAMES if one != name])
        await self._vfs.lookup(caller(), self._directory, other)
        await self._vfs.rename(caller(), self._directory, other, self._directory, name, 0)

    async def _close(self, handle: Handle) -> None:
        self._world.tell(f"{self.mount.name} closes {self._kept.pop(handle)}")
        await self._vfs.release(handle)

    async def use_and_close_all(self) -> None:
        """Raises Broken."""
        for handle, ino in list(self._kept.items()):
            try:
                await self._vfs.setattr(caller(), ino, AttrUpdate(mode=0o644), handle)
                await self._vfs.read(handle, 0, 1)
                await self._vfs.fsync(handle, data_only=False)
            except DfsError as error:
                raise self._lost(ino, error) from error
            await self._close(handle)

    def _lost(self, ino: InodeId, error: DfsError) -> Broken:
        return Broken(f"{self.mount.name} has {ino} open, and cannot use it: {error!r}")


async def count_opens(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("opens")
    scene = await Scene.begin(world, 1, 1, _SETTINGS)
    mounts = [Mount(world, number, completes=one) for number, one in enumerate(chance.choice(_MOUNTS))]
    for mount in mounts:
        await mount.start()
    directory = await mounts[0].directory(b"d")
    users = [Programs(scene, mount, directory, chance) for mount in mounts]
    for _ in range(_ROUNDS):
        await world.run(mounts[0].process, mounts[0].vfs.statfs(ROOT))  # any answer renews its leave
        working = (world.run(one.mount.process, one.work()) for one in users)
        await asyncio.gather(disturb(scene, mounts, chance), *working)
        await _check(scene, users)  # now, since a namenode that starts counts anew


async def _check(scene: Scene, users: list[Programs]) -> None:
    """Without their names files stay until they are closed, and no longer."""
    await sleep(15)
    for name in _NAMES:
        await scene.call("DELETE", f"/fs/d/{name.decode()}")
    await sleep(_SWEPT_S)
    for one in users:
        await scene.world.run(one.mount.process, one.use_and_close_all())

    async def are_gone() -> bool:
        return not (await scene.call("GET", "/cluster/df")).json()["files"]

    await scene.until(are_gone, "files without a name go when they are closed", _SWEPT_S, every_s=5)
