"""Programs change and look at a few names, and are killed within their calls: the namenode may do those later.

When all is quiet, each mount shows what a new one does: names, bytes and attributes, also of removed open files.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random
from typing import Final

from dfslib.errors import Exists, NotFound, Stale, Unavailable
from dfslib.model import ROOT, Attr, InodeId
from dfslib.vfs.cache import forget
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.disturbances import GRACE_S, disturb
from tests.simulation.harness.kernel import EXCHANGE, Kernel, caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation

_NAMES: Final = (b"a", b"b")
"""In each of two directories."""
_MOUNTS: Final = ((True,), (True,), (False,), (False, False), (True, False), (True, True))
"""Whether each completes names itself."""
_PROGRAMS: Final = 3
_ROUNDS: Final = 12
_CALLS: Final = 4
"""Of a program in a round. They are few, since a later change corrects what a mount knows."""
_SIZE_MAX: Final = 8
_FORGETFUL: Final = 0.4
"""The part of all seeds in which mounts are made forgetful."""


class Programs:
    """Those of one mount, with the locks that Linux takes for them (Documentation/filesystems/locking.rst)."""

    def __init__(self, scene: Scene, mount: Mount, directories: list[InodeId], chance: Random) -> None:
        self.mount = mount
        self._world = scene.world
        self._vfs = mount.vfs
        self._directories = directories
        self._names = [(directory, name) for directory in directories for name in _NAMES]
        self._chance = chance
        self._locks: defaultdict[InodeId, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.kept: dict[Handle, InodeId] = {}
        mount.kernel.used |= {ROOT, *directories}

    async def _enter(self) -> None:
        """A mount answers by itself behind any answer of the namenode, and where it knows how the kernel came."""
        await self._vfs.statfs(ROOT)
        for name in _NAMES:
            await self._find((ROOT, name))

    async def work(self) -> None:
        with suppress(Unavailable):
            await self._enter()
        while self.kept and self._chance.random() < 0.8:
            await self._vfs.release(self.kept.popitem()[0])
        await asyncio.gather(*(self._program() for _ in range(_PROGRAMS)))

    async def _program(self) -> None:
        changes = (self._write, self._write, self._unlink, self._rename, self._link, self._set_attributes)
        for _ in range(_CALLS):
            await sleep(self._chance.choice((0, 0, 0.002, 0.03)))
            act = self._chance.choice((*changes, self._open, self._open, self._stat, self._stat, self._list))
            name = self._chance.choice(self._names)
            self._tell(f"{act.__name__[1:]} {name}")
            try:
                async with asyncio.timeout(self._chance.choice((None, self._chance.uniform(0, 0.01)))):
                    outcome: object = await act(name)
            except (TimeoutError, Exists, NotFound, Stale, Unavailable) as error:
                outcome = repr(error)
            self._tell(f"{act.__name__[1:]} {name} -> {outcome}")

    @asynccontextmanager
    async def _locked(self, *inodes: InodeId) -> AsyncIterator[None]:
        async with AsyncExitStack() as stack:
            for ino in sorted(set(inodes)):
                await stack.enter_async_context(self._locks[ino])
            yield

    async def _find(self, name: Name) -> InodeId:
        if self._vfs.is_missing(caller(), *name):
            raise NotFound
        ino = (self._vfs.find_name(caller(), *name) or await self._vfs.lookup(caller(), *name)).ino
        self.mount.kernel.used.add(ino)
        return ino

    async def _lookup(self, name: Name) -> InodeId:
        async with self._locked(name[0]):
            return await self._find(name)

    async def _write(self, name: Name) -> InodeId:
        async with self._locked(name[0]):
            attr, opened = await self._vfs.create(caller(), *name, 0o644, os.O_RDWR | os.O_CREAT)
        self.mount.kernel.used.add(attr.ino)
        self.kept[opened.handle] = attr.ino
        async with self._locked(attr.ino):
            data = self._chance.randbytes(self._chance.randint(1, _SIZE_MAX))
            await self._vfs.write(caller(), opened.handle, 0, data, append=False)
        if self._chance.random() < 0.5:
            await self._vfs.flush(opened.handle, LockOwner(1))
        return attr.ino

    async def _unlink(self, name: Name) -> None:
        async with self._locked(name[0]), self._locked(await self._find(name)):
            await self._vfs.unlink(caller(), *name)

    async def _rename(self, name: Name) -> None:
        new, flags = self._chance.choice(self._names), self._chance.choice((0, EXCHANGE))
        async with self._locked(name[0], new[0]):
            files = [await self._find(name)]
            with suppress(NotFound):
                files.append(await self._find(new))
            if len(set(files)) == len(files):
                async with self._locked(*files):
                    self._tell(f"moves {files} to {new} with flags {flags}")
                    await self._vfs.rename(caller(), *name, *new, flags)

    async def _link(self, name: Name) -> InodeId:
        ino = await self._lookup(self._chance.choice(self._names))
        async with self._locked(name[0]), self._locked(ino):
            return (await self._vfs.link(caller(), ino, *name)).ino

    async def _set_attributes(self, name: Name) -> None:
        ino = name[0] if self._chance.random() < 0.3 else await self._lookup(name)
        update = AttrUpdate(mode=self._chance.randrange(0o700, 0o777))
        if ino != name[0] and self._chance.random() < 0.5:
            update = AttrUpdate(size=self._chance.randrange(_SIZE_MAX))
        async with self._locked(ino):
            self._tell(f"gives {ino} mode {update.mode}, size {update.size}")
            await self._vfs.setattr(caller(), ino, update, None)

    async def _open(self, name: Name) -> InodeId:
        ino = await self._lookup(name)
        handle = (await self._vfs.open(caller(), ino, os.O_RDONLY)).handle
        self.kept[handle] = ino
        await self._vfs.read(handle, 0, _SIZE_MAX)
        return ino

    async def _stat(self, name: Name) -> object:
        return await self._attributes(self._chance.choice((name[0], *self.kept.values())))

    async def _attributes(self, ino: InodeId) -> object:
        return _shown(await self._vfs.getattr(caller(), ino, None))

    async def _list(self, name: Name) -> list[bytes]:
        handle = (await self._vfs.opendir(caller(), name[0])).handle
        try:
            async with self._locked(name[0]):
                names, cookie = [], 0
                while entries := await self._vfs.readdir(caller(), handle, cookie):
                    names += [entry.name for entry in entries]
                    cookie = entries[-1].cookie
                return names
        finally:
            self._vfs.releasedir(handle)

    async def view(self, kept: set[InodeId]) -> dict[str, object]:
        """All that programs see, with those files. What the mount may answer by itself is asked first."""
        await self._enter()
        seen: dict[str, object] = {}
        for ino in (*self._directories, *kept):
            try:
                seen[f"inode {ino}"] = await self._attributes(ino)
            except (NotFound, Stale) as error:
                raise Broken(f"{ino} is open, and gone for {self.mount.name}") from error
        for name in self._names:
            with suppress(NotFound):
                ino = await self._lookup(name)
                seen[f"name {name}"] = await self._attributes(ino), await self._read(ino)
        for ino in self._directories:
            seen[f"listing of {ino}"] = await self._list((ino, b""))
        return seen

    async def _read(self, ino: InodeId) -> bytes:
        handle = next((handle for handle, one in self.kept.items() if one == ino), None)
        opened = handle or (await self._vfs.open(caller(), ino, os.O_RDONLY)).handle
        data = b"".join(await self._vfs.read(opened, 0, _SIZE_MAX))
        if handle is None:
            await self._vfs.release(opened)
        return data

    def _tell(self, what: str) -> None:
        self._world.tell(f"{self.mount.name} {what}")


def _shown(attr: Attr) -> str:
    return f"inode {attr.ino}, mode {attr.mode}, {attr.nlink} links, {attr.size} bytes"


def _make_forgetful() -> None:
    """As with fusepy, the kernel is taken to know nothing. And the namenode hears at once of what a mount forgets, so
    that this crosses other requests."""
    Kernel.knows = lambda self, ino: False  # type: ignore[method-assign]
    vars(forget)["_FLUSH_AT"] = 1


async def compare_views(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("views")
    if simulation.chance("forgetful").random() < _FORGETFUL:
        world.tell("mounts are forgetful")
        _make_forgetful()
    scene = await Scene.begin(world, 1, 1, {"DFS_SESSION_GRACE": str(GRACE_S)})
    mounts = [Mount(world, number, completes=one) for number, one in enumerate(chance.choice(_MOUNTS))]
    for mount in mounts:
        await mount.start()
    first = mounts[0]
    directories = [(await world.run(first.process, first.vfs.mkdir(caller(), ROOT, one, 0o777))).ino for one in _NAMES]
    users = [Programs(scene, mount, directories, chance) for mount in mounts]
    for _ in range(_ROUNDS):
        world.network.delay_s, scene.namenode.disk.slowness = 0.001, chance.choice((1.0, 30.0))
        # While a mount is away others may remove what it has not told that it has open.
        breaking = [disturb(scene, mounts, chance)] if len(mounts) == 1 and chance.random() < 0.1 else []
        await asyncio.gather(*breaking, *(world.run(one.mount.process, one.work()) for one in users))
        await sleep(15 if breaking else 4)
        if chance.random() < 0.6:  # who looks takes a mount's directories away
            await _compare(scene, chance.choice(users), directories, chance)


async def _compare(scene: Scene, user: Programs, directories: list[InodeId], chance: Random) -> None:
    world, kept = scene.world, set(user.kept.values())
    seen = await world.run(user.mount.process, user.view(kept))
    new = Mount(world, 7, completes=False)
    await new.start()
    truth = await world.run(new.process, Programs(scene, new, directories, chance).view(kept))
    await world.run(new.process, new.vfs.close())
    for what in seen | truth:
        if seen.get(what) != truth.get(what):
            raise Broken(f"{what} is {seen.get(what)} on {user.mount.name}, and {truth.get(what)} on a new mount")
