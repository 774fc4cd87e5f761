"""Two mounts and an HTTP client change the same files at the same time, and look at them.

An answer to a change waits for disks, or is given again on a new connection, so later answers overtake it. Once all is
quiet, each mount has to show what the namenode has, without another open.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from contextlib import suppress
from itertools import chain
from random import Random
from typing import Final

from msgspec.structs import asdict

from dfslib.errors import Exists, NotFound, Stale, Unavailable
from dfslib.model import ROOT, InodeId
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from dfslib.wire import session as wire
from tests.simulation.harness.clients import Broken, HttpFiles
from tests.simulation.harness.cluster import Mount, World
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.stale import again_where_stale

_NAMES: Final = "abc"
_ROUNDS: Final = 12
"""Each has few changes: the next one would mend what a mount has got wrong."""
_WRITES: Final = ("write", "write", "append")
_OTHER_CHANGES: Final = (
    *([one] for one in ("cut", "empty", "allocate", "copy", "chmod", "utime", "xattr")),
    ["link", "rename", "unlink"],
)
"""A seed has two of these beside its writes. With all at once a mount asks anew so often that no plant is found."""
_ALLOCATIONS: Final = (0, 3, 16)
"""Modes of fallocate(2): growth, a hole, zeros."""
_SIZES: Final = (5, 5, 5, 140_000)
"""Of a write. The last one makes a block of its own."""
_ALL: Final = 1 << 30


class _Programs:
    """Those of one mount that use one file."""

    def __init__(self, world: World, mount: Mount, name: str, changes: list[str], chance: Random) -> None:
        self._world, self._vfs, self._changes, self._chance = world, mount.vfs, changes, chance
        self.mount = mount
        self.name = name
        self._ino = InodeId(0)
        self._handle: Handle | None = None

    async def open(self) -> None:
        if self._handle is None:
            await again_where_stale(self._open)

    async def _open(self) -> None:
        self._ino = (await self._vfs.lookup(caller(), ROOT, self.name.encode())).ino
        self.mount.kernel.used |= {ROOT, self._ino}
        self._handle = (await self._vfs.open(caller(), self._ino, os.O_RDWR)).handle

    async def work(self, pause_s: float) -> None:
        """All that they have done is at the namenode when this returns."""
        handle = self._handle
        assert handle is not None
        await asyncio.gather(self._change_some(handle, pause_s), self._look(handle, pause_s))
        await self._vfs.flush(handle, LockOwner(1))
        await self._vfs._files.accesses.flush()
        if self._chance.random() < 0.5:
            self._handle = None
            await self._vfs.release(handle)

    async def _change_some(self, handle: Handle, pause_s: float) -> None:
        """One after the other, as under the kernel's lock of the inode."""
        for act in self._chance.choices(self._changes, k=self._chance.randrange(3)):
            await sleep(self._chance.uniform(0, pause_s))
            self._tell(act)
            with suppress(Exists, NotFound, Stale, Unavailable):
                await self._change(handle, act)

    async def _change(self, handle: Handle, act: str) -> None:
        vfs, me, ino, number = self._vfs, caller(), self._ino, self._chance.randrange(0o777)
        link, other_link = self._chance.sample([f"{self.name}-{one}".encode() for one in "12"], 2)
        if act in ("write", "append"):
            at = number if act == "write" else (await vfs.getattr(me, ino, handle)).size
            await vfs.write(me, handle, at, self._chance.randbytes(self._chance.choice(_SIZES)), append=act == "append")
            vfs._files.seal()  # as the mount's timer does, beside whatever comes next
        elif act == "cut":
            await vfs.setattr(me, ino, AttrUpdate(size=number), handle)
        elif act == "empty":
            await vfs.release((await vfs.open(me, ino, os.O_WRONLY | os.O_TRUNC)).handle)
        elif act == "allocate":
            await vfs.fallocate(me, handle, self._chance.choice(_ALLOCATIONS), number, 100)
        elif act == "copy":
            await vfs.copy_range(me, handle, 0, handle, 100 + number, 100)
        elif act == "chmod":
            await vfs.setattr(me, ino, AttrUpdate(mode=number), handle)
        elif act == "utime":
            await vfs.setattr(me, ino, AttrUpdate(atime_ns=number, mtime_ns=number), handle)
        elif act == "xattr":
            await vfs.setxattr(me, ino, b"user.number", b"%d" % number, 0)
        elif act == "link":
            await vfs.link(me, ino, ROOT, link)
        elif act == "rename":
            await self.mount.kernel.rename(vfs, ROOT, link, other_link)
        else:
            await vfs.lookup(me, ROOT, link)
            await vfs.unlink(me, ROOT, link)

    async def _look(self, handle: Handle, pause_s: float) -> None:
        for act in self._chance.choices(("stat", "stat", "lookup", "read"), k=self._chance.randrange(8)):
            await sleep(self._chance.uniform(0, pause_s))
            self._tell(act)
            with suppress(Stale, Unavailable):
                if act == "stat":
                    await self._vfs.getattr(caller(), self._ino, handle)
                elif act == "lookup":
                    await self._vfs.lookup(caller(), ROOT, self.name.encode())
                else:
                    await self._vfs.read(handle, 0, 1000)
                    await self._vfs._files.accesses.flush()

    async def check_attributes(self) -> None:
        """Raises Broken."""
        shown = asdict(await self._vfs.getattr(caller(), self._ino, self._handle))
        answer = await self._vfs._session.call(wire.GetAttr(self._ino))
        assert isinstance(answer, wire.Attributes)
        if wrong := [f"{key} {shown[key]}, not {one}" for key, one in asdict(answer.attr).items() if shown[key] != one]:
            raise Broken(f"{self.mount.name} shows of {self.name}: {'; '.join(wrong)}")

    async def check_content(self, content: bytes) -> None:
        """Where it is still open. Raises Broken."""
        if self._handle is not None and b"".join(await self._vfs.read(self._handle, 0, _ALL)) != content:
            raise Broken(f"{self.mount.name} has other bytes of {self.name} than HTTP")

    def _tell(self, act: str) -> None:
        self._world.tell(f"{self.mount.name} {act} {self.name}")


async def _append(world: World, client: HttpFiles, name: str, after_s: float) -> None:
    await sleep(after_s)
    world.tell(f"{client.name} append {name}")
    await client.ask("POST", name, "op=append", b"more")


async def _interrupt(scene: Scene, mount: Mount, chance: Random, after_s: float) -> None:
    """Now and then answers are lost, with their connection or with the namenode."""
    await sleep(after_s)
    if chance.random() < 0.3:
        scene.world.tell(f"the connection of {mount.name} is reset")
        scene.world.network.reset_between(mount.process, scene.namenode.process)
    elif chance.random() < 0.2:
        scene.namenode.kill()


async def compare_attributes(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("attributes")
    scene, client = await Scene.begin(world, 1, 2, {}), HttpFiles(world, 0)
    for name in _NAMES:
        await client.put(name, b"content")
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    for mount in mounts:
        await mount.start()
    changes = [*_WRITES, *chain(*chance.sample(_OTHER_CHANGES, 2))]
    users = [_Programs(world, mount, name, changes, chance) for mount in mounts for name in _NAMES]
    for _ in range(_ROUNDS):
        for one in users:
            await world.run(one.mount.process, one.open())
        for server in scene.cluster.servers:
            server.disk.slowness = chance.choice((1.0, 10.0))
        pause_s = chance.choice((0.002, 0.01, 0.05))
        await asyncio.gather(
            *(world.run(one.mount.process, one.work(pause_s)) for one in users),
            _append(world, client, chance.choice(_NAMES), chance.uniform(0, 2 * pause_s)),
            _interrupt(scene, chance.choice(mounts), chance, chance.uniform(0, 4 * pause_s)),
        )
        await sleep(3)
        world.tell("all is quiet")
        for one in users:
            await world.run(one.mount.process, one.check_attributes())
        for one in users:  # only now: it changes the time of access
            await world.run(one.mount.process, one.check_content(await client.get(one.name)))
