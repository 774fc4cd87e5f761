"""Programs that work on one file together: they append lines, and count under a lock."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from typing import Final

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import AttrUpdate, Lock, LockKind, LockOwner
from dfslib.wire.session import LOCK_END
from tests.simulation.harness.clients import Broken, Files, Missing, MountFiles, Unknown, close
from tests.simulation.harness.cluster import World
from tests.simulation.harness.kernel import caller
from tests.stale import again_where_stale

_PAUSE_S: Final = 2.0
_LENGTHS: Final = (10, 10, 10, 3000, 30_000)
_DIGITS: Final = 8
_WHOLE: Final = Lock(LockKind.WRITE, 0, LOCK_END, 7)


class Log:
    """Whoever has closed the file behind a line finds it there once, and whole."""

    def __init__(self, world: World) -> None:
        self.name = "log"
        self._world = world
        self._numbers = itertools.count(1)
        self._written: set[bytes] = set()
        """All that may be there."""
        self._kept: set[bytes] = set()
        """What has to be."""

    async def write(self, files: MountFiles, chance: random.Random, until_s: float) -> None:
        while self._world.loop.time() < until_s:
            line = f"{files.name}-{next(self._numbers)}".encode() + b"." * chance.choice(_LENGTHS)
            self._written.add(line)
            outages = self._world.outages
            try:
                await files.do(lambda vfs: self._append(vfs, files, line))  # noqa: B023 - awaited here
                if outages == self._world.outages:
                    self._kept.add(line)
            except Unknown:
                pass
            self._world.tell(f"{files.name} appends {line[:12].decode()} -> {'done' if line in self._kept else '?'}")
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def _append(self, vfs: VFS, files: MountFiles, line: bytes) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND
        attr, opened = await again_where_stale(lambda: vfs.create(caller(), ROOT, self.name.encode(), 0o644, flags))
        try:
            await vfs.write(caller(), opened.handle, attr.size, line + b"\n", append=True)
            files.written(attr.ino)
        finally:
            await close(vfs, opened.handle)

    def power_lost(self) -> None:
        """Of all datanodes: what was closed and not synced may be gone."""
        self._kept.clear()

    async def check(self, files: Files) -> None:
        """Read it. Raises Broken, Unknown."""
        kept = set(self._kept)
        try:
            lines = (await files.get(self.name)).split(b"\n")
        except Missing:
            lines = [b""]
        found = set(lines[:-1])
        wrong = [
            *(f"{line[:12]!r} is missing" for line in sorted(kept & self._kept - found)),
            *(f"{line[:12]!r} was written by nobody" for line in sorted(found - self._written)),
        ]
        if len(found) < len(lines) - 1:
            wrong.append("a line is there twice")
        if wrong or lines[-1]:
            raise Broken(f"{files.name} reads {self.name}: {wrong[:3]}, and {len(lines[-1])} bytes of no line")


class Counter:
    """Each program locks the file, reads a number, and writes the next one, which nobody else gets."""

    def __init__(self, world: World) -> None:
        self.name = "counter"
        self._world = world
        self._owners = itertools.count(100)
        self._begun = 0
        self._last = 0
        """The greatest that is promised."""
        self._seen: set[int] = set()

    async def work(self, files: MountFiles, chance: random.Random, until_s: float) -> None:
        while self._world.loop.time() < until_s:
            self._begun += 1
            before, tail = self._last, b"." * chance.choice(_LENGTHS)
            try:
                number = await files.do(lambda vfs: self._count(vfs, files, tail))  # noqa: B023 - awaited here
            except Unknown:
                self._world.tell(f"{files.name} counts -> ?")
            else:
                self._world.tell(f"{files.name} counts -> {number}")
                if not before < number <= self._begun:
                    raise Broken(f"{files.name} counted to {number} behind {before}, in {self._begun} attempts")
                if number in self._seen:
                    raise Broken(f"{files.name} counted to {number}, and somebody else did, too")
                self._seen.add(number)
                self._last = max(self._last, number)
            await asyncio.sleep(chance.random() * _PAUSE_S)

    async def _count(self, vfs: VFS, files: MountFiles, tail: bytes) -> int:
        """What is behind the number is cut off again."""
        owner = LockOwner(next(self._owners))
        flags = os.O_RDWR | os.O_CREAT
        attr, opened = await again_where_stale(lambda: vfs.create(caller(), ROOT, self.name.encode(), 0o644, flags))
        try:
            await vfs.set_lock(opened.handle, owner, _WHOLE, flock=False, wait=True)
            number = 1 + int(b"".join(bytes(one) for one in await vfs.read(opened.handle, 0, _DIGITS)) or b"0")
            await vfs.write(caller(), opened.handle, 0, f"{number:0{_DIGITS}}".encode() + tail, append=False)
            await vfs.setattr(caller(), attr.ino, AttrUpdate(size=_DIGITS), opened.handle)
            files.written(attr.ino)
            await vfs.fsync(opened.handle, data_only=False)
        finally:
            await close(vfs, opened.handle, owner)
        return number
