"""Programs change the bytes of a few files in every way, and are killed, while servers go and come.

Each has two files, and knows all that they may hold: a call that has not returned is done before the next change, or
never. Two mounts take turns, and on both others look at the files meanwhile, which fills caches and holds changes up.
"""

from __future__ import annotations

import asyncio
import os
from asyncio import sleep
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Final

from dfslib.errors import NoSuchOffset, Stale, Unavailable
from dfslib.model import InodeId
from dfslib.vfs.filesystem import AttrUpdate, Handle, LockOwner
from tests.simulation.harness.clients import Broken
from tests.simulation.harness.cluster import Mount
from tests.simulation.harness.disturbances import GRACE_S, disturb
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.scene import Scene
from tests.simulation.harness.simulation import Simulation

_SETTINGS: Final = {"DFS_SESSION_GRACE": str(GRACE_S), "DFS_GARBAGE_DELAY": "2", "DFS_AUTO_SNAPSHOTS": "false"}
_SPANS: Final = {"a": 20, "b": 9000, "c": 250_000}
"""Of each program's offsets and lengths. The last one writes blocks of its own."""
_ROUNDS: Final = 4
_CALLS: Final = 25
_DOUBTS: Final = 8
"""No program is killed whose files may be in so many states."""
_ALL: Final = 1 << 30
_PUNCH: Final = 0x03


def _put(old: bytes, offset: int, data: bytes) -> bytes:
    return old[:offset].ljust(offset, b"\0") + data + old[offset + len(data) :] if data else old


class Program:
    """It works on the first of its files, copies from the second, and has them change places now and then."""

    def __init__(self, scene: Scene, mount: Mount, directory: InodeId, name: str, chance: Random) -> None:
        self._scene, self._vfs, self._directory, self._chance = scene, mount.vfs, directory, chance
        self._span = _SPANS[name]
        self._files: list[tuple[bytes, InodeId]] = []
        self._handles: dict[InodeId, Handle] = {}
        self._states = {(b"", b"")}
        self._name = name

    async def create(self) -> None:
        for name in (f"{self._name}{number}".encode() for number in range(2)):
            attr, opened = await self._vfs.create(caller(), self._directory, name, 0o644, os.O_RDWR | os.O_CREAT)
            self._files.append((name, attr.ino))
            self._handles[attr.ino] = opened.handle

    async def work(self, mount: Mount) -> None:
        self._vfs, chance = mount.vfs, self._chance
        kills = chance.choice((0, 0.15, 0.4))
        for _ in range(_CALLS):
            await sleep(chance.choice((0, 0, 0, 0.002, 0.03)))
            if chance.random() < 0.2:
                self._files.reverse()
                self._states = {(second, first) for first, second in self._states}
            is_killed = chance.random() < kills and len(self._states) < _DOUBTS
            try:
                for _, ino in self._files:
                    self._handles[ino] = self._handles.get(ino) or await self._open(ino, os.O_RDWR)
                async with asyncio.timeout(chance.uniform(0, 0.01) if is_killed else None):
                    await self._call(chance.randrange(self._span), chance.randint(1, self._span))
            except (TimeoutError, Stale, Unavailable) as error:
                self._tell(f"-> {error!r}")
            if chance.random() < 0.15:
                await self._close()
        await self._close()

    async def _call(self, at: int, length: int) -> None:
        vfs, chance, me, ino = self._vfs, self._chance, caller(), self._files[0][1]
        handle, source = (self._handles[one] for _, one in self._files)
        data, end = chance.randbytes(length), at + length
        act = chance.choice(("write", "append", "read") * 2 + ("cut", "empty", "grow", "punch", "copy", "seek", "sync"))
        self._tell(f"{act} {at} {length}")
        if act == "write":
            await self._change(vfs.write(me, handle, at, data, append=False), lambda old, _: _put(old, at, data))
        elif act == "append":
            size = (await vfs.getattr(me, ino, handle)).size
            self._expect(f"the size {size}", lambda one: len(one) == size)
            await self._change(vfs.write(me, handle, size, data, append=True), lambda old, _: old + data)
        elif act == "cut":
            cut = vfs.setattr(me, ino, AttrUpdate(size=at), chance.choice((handle, None)))
            await self._change(cut, lambda old, _: old[:at].ljust(at, b"\0"))
        elif act == "empty":
            await self._change(self._empty(ino), lambda *_: b"")
        elif act == "grow":
            await self._change(vfs.fallocate(me, handle, 0, at, length), lambda old, _: old.ljust(end, b"\0"))
        elif act == "punch":
            punch = vfs.fallocate(me, handle, _PUNCH, at, length)
            await self._change(punch, lambda old, _: _put(old, at, bytes(len(old[at:end]))))
        elif act == "copy":
            copy = vfs.copy_range(me, source, at // 2, handle, at, length)
            await self._change(copy, lambda old, other: _put(old, at, other[at // 2 :][:length]))
        elif act == "read":
            found = b"".join(await vfs.read(handle, at // 2, end))
            self._expect(f"the {len(found)} bytes that were read", lambda one: one[at // 2 :][:end] == found)
        elif act == "seek":
            start, stop = at, _ALL
            with suppress(NoSuchOffset):
                start = await vfs.seek(handle, at, os.SEEK_HOLE)
                stop = await vfs.seek(handle, start, os.SEEK_DATA)
            self._expect(f"a hole from {start} to {stop}", lambda one: not one[start:stop].strip(b"\0"))
        else:
            await vfs.fsync(handle, data_only=False)

    async def _change(self, call: Awaitable[object], effect: Callable[[bytes, bytes], bytes]) -> None:
        done = {(effect(first, second), second) for first, second in self._states}
        self._states |= done
        await call
        self._states = done

    async def _open(self, ino: InodeId, flags: int) -> Handle:
        with suppress(Stale):  # the kernel tries once more
            return (await self._vfs.open(caller(), ino, flags)).handle
        return (await self._vfs.open(caller(), ino, flags)).handle

    async def _empty(self, ino: InodeId) -> None:
        assert self._vfs.begin_release(await self._open(ino, os.O_WRONLY | os.O_TRUNC))

    async def _close(self) -> None:
        self._tell("close")
        while self._handles:
            _, handle = self._handles.popitem()
            with suppress(Unavailable):  # it is written on
                await self._vfs.flush(handle, LockOwner(1))
            await self._vfs.release(handle)

    async def look_on(self, mount: Mount) -> None:
        for _ in range(self._chance.choice((0, 0, 3, 20))):
            await sleep(self._chance.uniform(0, 0.03))
            with suppress(Stale, Unavailable):
                await self._read(mount, self._chance.choice(self._files)[0])

    async def _read(self, mount: Mount, name: bytes) -> bytes:
        if mount.vfs is self._vfs:  # a true kernel's pages go along with what is written
            mount.kernel.written(dict(self._files)[name])
        return await self._scene.world.run(mount.process, mount.kernel.read(mount.vfs, (self._directory, name)))

    async def check(self, mounts: list[Mount]) -> None:
        """All see the same, and it is one of the states. Raises Broken."""
        views = [[await self._read(mount, name) for name, _ in self._files] for mount in mounts]
        first, second = [await self._scene.read(f"/d/{name.decode()}") for name, _ in self._files]
        if any(view != [first, second] for view in views):
            raise Broken(f"{self._name}: a mount has other bytes than HTTP")
        if (first, second) not in self._states:
            raise Broken(f"{self._name}: no calls have made these {len(first)} and {len(second)} bytes")
        self._states = {(first, second)}

    def _expect(self, what: str, fits: Callable[[bytes], bool]) -> None:
        if not any(fits(first) for first, _ in self._states):
            raise Broken(f"{self._name}: none of {len(self._states)} states has {what}")

    def _tell(self, what: str) -> None:
        self._scene.world.tell(f"file {self._files[0][0].decode()} {what}")


async def change_contents(simulation: Simulation) -> None:
    """One seed. Raises Broken."""
    world, chance = simulation.world, simulation.chance("contents")
    scene = await Scene.begin(world, 1, 3, _SETTINGS)
    mounts = [Mount(world, number, completes=chance.random() < 0.5) for number in range(2)]
    for mount in mounts:
        await mount.start()
    directory = await mount.directory(b"d")
    programs = [Program(scene, mount, directory, name, chance) for name in _SPANS]
    for program in programs:
        await world.run(mount.process, program.create())
    await world.run(mount.process, mount.vfs.syncfs())  # else others may miss the names
    for _ in range(_ROUNDS):
        world.tell(f"the turn of {mount.name}")
        working = [world.run(mount.process, one.work(mount)) for one in programs]
        looking = [one.look_on(where) for one in programs for where in mounts]
        await asyncio.gather(disturb(scene, mounts, chance), _kill_datanode(scene, chance), *working, *looking)
        await sleep(20)
        for program in programs:
            await program.check(mounts)
        mount = chance.choice(mounts)


async def _kill_datanode(scene: Scene, chance: Random) -> None:
    if chance.random() < 0.4:
        await sleep(chance.uniform(0, 0.3))
        scene.kill(datanode := chance.choice(scene.datanodes))
        await sleep(chance.choice((0.1, 5.0)))
        datanode.start()
