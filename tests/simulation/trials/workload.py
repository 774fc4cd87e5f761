"""Programs at work on the cluster, and what they have seen.

Two kinds of files: registers, which are replaced as a whole by anybody (`registers`), and files that one program at a
time changes in place, through one mount and then another, while others read them.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import random
from typing import Final

from dfslib.errors import SessionLost
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.simulation.harness.clients import Broken, Files, HttpFiles, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import World
from tests.simulation.harness.kernel import caller
from tests.simulation.harness.linearizability import Operation, doubt
from tests.simulation.trials import registers
from tests.simulation.trials.programs import Counter, Log
from tests.simulation.trials.registers import MISSING, NAMES, Histories
from tests.simulation.trials.trees import DIRECTORIES, Trees
from tests.stale import again_where_stale

_SIZES: Final = (40, 5000, 70_000, 150_000)
"""With the commit, packed with others, in blocks."""
_PAUSE_S: Final = 1.0


def filled(stamp: str, size: int) -> bytes:
    """Bytes that say everywhere whose they are."""
    unit = f"{stamp};".encode()
    return (unit * (size // len(unit) + 1))[: max(size, len(unit))]


def stamp_of(data: bytes) -> str:
    """Raises Broken where they are of several."""
    stamp = data.partition(b";")[0].decode("latin-1")
    if filled(stamp, len(data)) != data:
        raise Broken(f"{len(data)} bytes begin as {data[:30]!r} and end as {data[-12:]!r}")
    return stamp


def _numbered(number: int) -> bytes:
    """16 bytes, so that no page begins within them."""
    return b"%015d;" % number


def _numbers_in(part: bytes) -> set[int]:
    """Those of `_numbered` that it holds, and 0 where nothing was written."""
    if part == part[:16] * (len(part) // 16) and part[:1] != b"\0":  # nearly always one
        return {int(part[:15] or b"0")}
    return {int(one) for one in set(part.replace(b"\0" * 16, _numbered(0)).split(b";")[:-1])} or {0}


class Registers:
    """`history` by folder."""

    def __init__(self, world: World, folders: int) -> None:
        self.history = Histories(list)
        self._world = world
        self._folders = [f"names{number}" for number in range(folders)]
        self._stamps = itertools.count(1)

    async def make_folders(self, files: HttpFiles) -> None:
        for folder in self._folders:
            await files.ask("POST", folder, "op=mkdir")

    async def work(self, files: Files, chance: random.Random, until_s: float) -> None:
        while self._world.loop.time() < until_s:
            folder = chance.choice(self._folders)
            name, other = chance.sample(NAMES, 2)
            kind = chance.choice(("put", "put", "get", "get", "get", "delete", "rename", "exchange"))
            if kind == "exchange" and not isinstance(files, MountFiles):
                kind = "rename"
            if kind == "put":
                other = f"{files.name}-{next(self._stamps)}"
            elif kind not in ("rename", "exchange"):
                other = ""
            await self.do(files, folder, kind, name, other, chance.choice(_SIZES))
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def do(self, files: Files, folder: str, kind: str, name: str, other: str = "", size: int = 0) -> None:
        """One operation, noted. Raises Broken."""
        path = f"{folder}/{name}"
        called = self._world.loop.time()
        result: str | None = None
        try:
            if kind == "get":
                result = stamp_of(await files.get(path))
            elif kind == "put":
                await files.put(path, filled(other, size))
            elif kind == "delete":
                await files.delete(path)
            elif kind == "exchange":
                assert isinstance(files, MountFiles)
                await files.exchange(path, f"{folder}/{other}")
            else:
                await files.rename(path, f"{folder}/{other}")
            returned = self._world.loop.time()
        except Missing:
            returned, result = self._world.loop.time(), MISSING
        except Unknown:
            returned = math.inf
        self._world.tell(f"{files.name} {kind} {path} {other} -> {'?' if returned == math.inf else result or 'done'}")
        if returned < math.inf or kind != "get":
            arguments = (name, other) if other else (name,)
            self.history[folder].append(Operation(called, returned, kind, arguments, result, files.name))

    async def look(self, files: Files, chance: random.Random, until_s: float) -> None:
        """Who only reads does not wait for a namenode that can write nothing."""
        while self._world.loop.time() < until_s:
            await self.do(files, chance.choice(self._folders), "get", chance.choice(NAMES))
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def read_all(self, files: Files) -> None:
        """Raises Broken where one cannot be read, too."""
        for folder in self._folders:
            for name in NAMES:
                known = len(self.history[folder])
                await self.do(files, folder, "get", name)
                if len(self.history[folder]) == known:
                    raise Broken(f"{files.name} cannot read {folder}/{name}")


class SharedFile:
    """Changed in place, in pieces, each of which holds a number that only grows.

    What close(2) or fsync(2) has returned for is there for whoever opens the file later, whatever ends meanwhile.
    """

    PIECES: Final = 4

    def __init__(self, world: World, number: int, piece_bytes: int) -> None:
        """`piece_bytes`: a multiple of 16."""
        self.name = f"shared{number}"
        self._world = world
        self._size = piece_bytes
        self._written = [0] * self.PIECES
        """The newest number that a write was begun with."""
        self._kept = [0] * self.PIECES
        """The newest that is promised."""
        self._synced = [0] * self.PIECES
        """The newest that is promised whatever loses its power."""
        self._settled = True
        """No write is on its way of which nobody knows."""
        self._is_all_synced = False
        """When all servers lost their power: then nothing of it may be missing."""

    async def write(self, mounts: list[MountFiles], chance: random.Random, until_s: float) -> None:
        """One program after the other, each through a mount."""
        while self._world.loop.time() < until_s and self._settled:
            files = chance.choice(mounts)
            changes = [chance.randrange(self.PIECES) for _ in range(chance.randint(1, 6))]
            syncs = [chance.random() < 0.3 for _ in changes]
            outages = self._world.outages
            try:
                await files.do(lambda vfs: self._change(vfs, files, changes, syncs))  # noqa: B023 - awaited here
                if outages == self._world.outages:
                    self._kept = list(self._written)
                self._world.tell(f"{files.name} writes {self.name} {self._written} -> done")
            except Unknown:
                self._settled = False
                self._world.tell(f"{files.name} writes {self.name} {self._written} -> ?")
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def _change(self, vfs: VFS, files: MountFiles, changes: list[int], syncs: list[bool]) -> None:
        name = self.name.encode()
        attr, opened = await again_where_stale(lambda: vfs.create(caller(), ROOT, name, 0o644, os.O_RDWR | os.O_CREAT))
        try:
            for piece, sync in zip(changes, syncs, strict=True):
                self._written[piece] += 1
                data = _numbered(self._written[piece]) * (self._size // 16)
                await vfs.write(caller(), opened.handle, piece * self._size, data, append=False)
                files.written(attr.ino)
                if sync:
                    written = list(self._written)
                    await vfs.fsync(opened.handle, data_only=False)
                    self._kept = self._synced = written
        finally:
            await close(vfs, opened.handle)

    def power_lost(self) -> None:
        """Of all datanodes: what was only closed may be gone, and the file unreadable there."""
        self._is_all_synced = self._settled and self._synced == self._written
        self._kept = self._synced
        self._settled = False

    def step_lost(self) -> None:
        """A mount has lost what it had not told, which may be that it wrote here."""
        self._kept, self._settled = self._synced, False

    async def look(self, everybody: list[Files], chance: random.Random, until_s: float) -> None:
        while self._world.loop.time() < until_s:
            await self.check(chance.choice(everybody))
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def check(self, files: Files, *, all_are_back: bool = False) -> None:
        """Read it. Raises Broken."""
        kept = list(self._kept)
        try:
            data = await files.get(self.name)
        except Unknown as error:
            # A mount waits 7.5 s for a host that has fallen silent, which is longer than a session is kept in a trial.
            if all_are_back and self._is_all_synced and not isinstance(error.__cause__, SessionLost):
                raise Broken(f"{files.name} cannot read {self.name}, all of which was synced") from None
            return
        except Missing:
            data = b""
        found = []
        for piece, least in enumerate(map(min, kept, self._kept)):
            numbers = _numbers_in(data[piece * self._size : (piece + 1) * self._size])
            found.append(numbers)
            if min(numbers) < least or max(numbers) > self._written[piece]:
                raise Broken(
                    f"{files.name} opened {self.name} when {kept} was closed or synced, and reads in piece {piece} "
                    f"{sorted(numbers)}; {self._written} were written"
                )
        self._world.tell(f"{files.name} reads {self.name}: {found}")


class Workload:
    """All of it. Raises Broken."""

    def __init__(self, world: World, clients: list[HttpFiles], mounts: list[MountFiles]) -> None:
        self.registers = Registers(world, folders=2)
        self.trees = Trees(world)
        self.shared = [SharedFile(world, number, size) for number, size in enumerate((96, 8000, 80_000))]
        self.log = Log(world)
        self.counter = Counter(world)
        self._world = world
        self._clients = clients
        self._mounts = mounts
        world.on_outage = self._power_lost
        world.on_loss = self._steps_lost

    async def make_folders(self, operator: HttpFiles) -> None:
        await self.registers.make_folders(operator)
        await self.trees.make_folder(operator)

    def check(self) -> list[str]:
        """What no order of the operations explains."""
        return [*registers.check(self.registers.history), *self.trees.check()]

    async def run(self, until_s: float) -> None:
        everybody: list[Files] = [*self._clients, *self._mounts]
        chance = self._world.chance
        async with asyncio.TaskGroup() as group:
            for mount, other, home in zip(self._mounts, reversed(self._mounts), DIRECTORIES, strict=False):
                group.create_task(self.log.write(mount, random.Random(chance.random()), until_s))
                group.create_task(self.counter.work(mount, random.Random(chance.random()), until_s))
                group.create_task(self.trees.work(mount, other, home, random.Random(chance.random()), until_s))
            for files in everybody:
                group.create_task(self.registers.work(files, random.Random(chance.random()), until_s))
                group.create_task(self.registers.look(files, random.Random(chance.random()), until_s))
            for file in self.shared:
                group.create_task(file.write(self._mounts, random.Random(chance.random()), until_s))
                group.create_task(file.look(everybody, random.Random(chance.random()), until_s))

    async def read_all(self, files: Files) -> None:
        """Everything that there is, at the end. Raises Broken."""
        await self.registers.read_all(files)
        if isinstance(files, MountFiles):
            await self.trees.read_all(files)
        if self._world.outages:
            return
        for file in self.shared:
            await file.check(files)
        await self.log.check(files)

    def _power_lost(self) -> None:
        self.log.power_lost()
        for file in self.shared:
            file.power_lost()

    def _steps_lost(self, mount: str, since_s: float) -> None:
        for history in (*self.registers.history.values(), self.trees.history):
            doubt(history, mount, since_s)
        self.log.power_lost()
        for file in self.shared:
            file.step_lost()

    async def clean_up(self, operator: HttpFiles) -> None:
        """After all have lost their power: what was not synced may never be read again.

        The operator deletes and purges it, as the health finding advises.
        """
        everybody: list[Files] = [operator, *self._mounts]
        for files in everybody:
            for file in self.shared:
                await file.check(files, all_are_back=True)
        begun = [path for mount in self._mounts for path in mount.begun]
        for path in (*begun, *(file.name for file in self.shared), self.log.name, self.counter.name):
            with contextlib.suppress(Missing):
                await operator.delete(path)
                await operator.purge(path)
