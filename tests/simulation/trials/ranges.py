"""A program changes a file in every way, now on one mount and now on the other, while both read ranges of it.

The file's contents follow one another. A read has to give one of those from the last that its mount has to know of up
to the last that was begun; a read over several windows, each byte and its end from one of them.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Awaitable
from contextlib import ExitStack, suppress
from random import Random
from typing import Final
from unittest.mock import patch

from dfslib.errors import DfsError, Unavailable
from dfslib.model import ROOT, Buffer, InodeId
from dfslib.peer.blocks import layout
from dfslib.vfs.data import reader
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from dfslib.wire import session as wire
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.disturbances import GRACE_S, late_layouts
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation
from tests.stale import again_where_stale

_SETTINGS: Final = {"DFS_SESSION_GRACE": str(GRACE_S), "DFS_GARBAGE_DELAY": "2", "DFS_AUTO_SNAPSHOTS": "false"}
_TURNS: Final = 4
_CALLS: Final = 15
_ALL: Final = 1 << 30
_PUNCH: Final = 0x03
_ACTS: Final = ("write", "append") * 3 + ("cut", "empty", "grow", "punch", "copy", "sync", "seal", "reopen", "chmod")


def _put(old: bytes, offset: int, data: bytes) -> bytes:
    return old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :] if data else old


class _File:
    def __init__(self, scene: Scene, mounts: list[Mount], chance: Random) -> None:
        self._world, self._mounts, self._chance = scene.world, mounts, chance
        self._span = chance.choice((40, 9000, 3 * wire.INLINE_MAX))
        self.window = chance.choice((layout.WINDOW, self._span // 2))
        self._pause_s = chance.choice((0.001, 0.005, 0.03))
        self._ino, self._handle = InodeId(0), Handle(0)
        self._contents = [b""]
        self._returned = 0
        """Of which of them the call has returned last. While one is under way, reads may give this or the next."""
        self._closed = 0
        """Which of them was closed or synced last."""
        self._known = dict.fromkeys(mounts, 0)
        """Which of them each mount has written or opened."""
        self.is_done = False

    async def create(self, mount: Mount) -> None:
        directory = await mount.vfs.mkdir(caller(), ROOT, b"d", 0o777)
        attr, opened = await mount.vfs.create(caller(), directory.ino, b"f", 0o644, os.O_RDWR | os.O_CREAT)
        self._ino, self._handle = attr.ino, opened.handle

    async def work(self, mount: Mount) -> None:
        self._handle = self._handle or await self._open(mount, os.O_RDWR)
        for _ in range(_CALLS):
            await self.pause()
            await self._call(mount, self._chance.randrange(self._span), self._chance.randint(1, self._span))
        await self._close(mount)
        await mount.vfs.syncfs()

    async def _call(self, mount: Mount, at: int, length: int) -> None:
        vfs, me, handle, old = mount.vfs, caller(), self._handle, self._contents[-1]
        act, data = self._chance.choice(_ACTS), bytes([len(self._contents)]) * length
        self._world.tell(f"{mount.name}: {act} {at} {length}, behind content {len(self._contents) - 1} of {len(old)}")
        call: Awaitable[object]
        if act == "write":
            call, new = vfs.write(me, handle, at, data, append=False), _put(old, at, data)
        elif act == "append":
            call, new = vfs.write(me, handle, len(old), data, append=True), old + data
        elif act == "cut":
            call, new = vfs.setattr(me, self._ino, AttrUpdate(size=at), handle), old[:at].ljust(at, b"\0")
        elif act == "empty":
            call, new = self._empty(mount), b""
        elif act == "grow":
            call, new = vfs.fallocate(me, handle, 0, at, length), old.ljust(at + length, b"\0")
        elif act == "punch":
            call, new = vfs.fallocate(me, handle, _PUNCH, at, length), _put(old, at, bytes(len(old[at:][:length])))
        elif act == "copy":
            to = at // 4 + length
            call, new = vfs.copy_range(me, handle, at // 4, handle, to, length), _put(old, to, old[at // 4 : to])
        else:
            await self._keep_content(mount, act)
            return
        self._contents.append(new)
        await call
        self._known[mount] = self._returned = len(self._contents) - 1

    async def _keep_content(self, mount: Mount, act: str) -> None:
        if act == "sync":
            await mount.vfs.fsync(self._handle, data_only=False)
            self._closed = len(self._contents) - 1
        elif act == "seal":
            mount.vfs._files.seal()
        elif act == "chmod":
            update = AttrUpdate(mode=self._chance.choice((0o644, 0o664)))
            await again_where_stale(lambda: mount.vfs.setattr(caller(), self._ino, update, None))
        else:
            await self._close(mount)
            self._handle = await self._open(mount, os.O_RDWR)

    async def _empty(self, mount: Mount) -> None:
        await mount.vfs.release(await self._open(mount, os.O_WRONLY | os.O_TRUNC))

    async def _open(self, mount: Mount, flags: int) -> Handle:
        closed = self._closed

        async def by_path() -> Handle:
            await mount.vfs.lookup(caller(), (await mount.vfs.lookup(caller(), ROOT, b"d")).ino, b"f")
            return (await mount.vfs.open(caller(), self._ino, flags)).handle

        handle = await again_where_stale(by_path)
        self._known[mount] = max(self._known[mount], closed)
        return handle

    async def _close(self, mount: Mount) -> None:
        await mount.vfs.flush(self._handle, LockOwner(1))
        await mount.vfs.release(self._handle)
        self._handle, self._closed = Handle(0), len(self._contents) - 1

    async def look_on(self, mount: Mount) -> None:
        reopens, slowness = self._chance.choice((0, 0.1, 0.7)), self._chance.choice((1, 1, 5))
        while not self.is_done:
            handle = await self._open(mount, os.O_RDONLY)
            while not self.is_done:
                await self.pause(slowness)
                with suppress(Unavailable):
                    await self._read(mount, handle)
                if self._chance.random() < reopens:
                    break
            await mount.vfs.release(handle)
            await self.pause(slowness)

    async def _read(self, mount: Mount, handle: Handle) -> None:
        chance, first = self._chance, self._known[mount]
        at = chance.choice((0, chance.randrange(2 * self._span), max(0, len(self._contents[first]) - 3)))
        size = chance.choice((_ALL, chance.randint(1, self._span)))
        self._world.tell(f"{mount.name} reads {at} {size}")
        found = await self._begin_read(mount, handle, at, size) if chance.random() < 0.5 else None
        how = "reads" if found is None else "reads at once"
        data = b"".join(await mount.vfs.read(handle, at, size)) if found is None else bytes(found)
        allowed = [content[at : at + size] for content in self._contents[first:]]
        if data in allowed:
            if len(data) < self.window - at % self.window:  # later reads do not go back
                self._known[mount] = max(self._known[mount], min(self._returned, first + allowed.index(data)))
        elif not self._is_mixed(at, data, allowed):
            raise Broken(
                f"{mount.name} {how} {len(data)} bytes of {size} at {at}, {sorted(set(data))}; window {self.window}; "
                f"the contents from {first} on have {[len(one) for one in allowed]}"
            )

    def _is_mixed(self, at: int, data: bytes, allowed: list[bytes]) -> bool:
        """Whether each window is of some content, and the end of one."""
        starts = [0, *range(self.window - at % self.window, len(data) + 1, self.window)]
        ends = [*starts[1:], None]
        return all(
            any(one[low:high] == data[low:high] for one in allowed) for low, high in zip(starts, ends, strict=True)
        )

    async def _begin_read(self, mount: Mount, handle: Handle, at: int, size: int) -> Buffer | None:
        told: asyncio.Future[Buffer | DfsError | None] = asyncio.get_running_loop().create_future()
        found = await told if mount.vfs.begin_read(handle, at, size, told.set_result) else None
        return None if isinstance(found, DfsError) else found

    async def pause(self, slowness: int = 1) -> None:
        await sleep(self._chance.uniform(0, slowness * self._pause_s))


async def _disturb(scene: Scene, mounts: list[Mount], chance: Random) -> None:
    for _ in range(chance.choice((0, 0, 1, 2))):
        await sleep(chance.uniform(0, 0.2))
        if chance.random() < 0.6:
            scene.world.network.reset_between(chance.choice(mounts).process, scene.namenode.process)
        else:
            scene.kill(scene.namenode)
            scene.namenode.start()


async def read_ranges(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("ranges")
    scene = await Scene.begin(world, 1, 2, _SETTINGS)
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    file, mount = _File(scene, mounts, chance), mounts[0]
    scene.namenode.disk.slowness = chance.choice((1.0, 1.0, 10.0))
    with ExitStack() as patches:
        for module in layout, reader:
            patches.enter_context(patch.object(module, "WINDOW", file.window))
        for one in mounts:
            await one.start()
            patches.enter_context(late_layouts(one, chance, file.pause))
        await world.run(mount.process, file.create(mount))
        for turn in range(_TURNS):
            file.is_done = False

            async def work(mount: Mount = mount) -> None:
                await world.run(mount.process, file.work(mount))
                file.is_done = True

            readers = mounts if turn else [mount]  # at first the file is the mount's own
            looking = [world.run(one.process, file.look_on(one)) for one in readers * 2]
            await asyncio.gather(work(), *looking, _disturb(scene, mounts, chance) if turn else sleep(0))
            mount = chance.choice(mounts)
