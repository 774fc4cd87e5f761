"""As test_completing, while connections end, the namenode is started again, and files are removed that are open."""

from __future__ import annotations

import asyncio
import os
import random
from functools import partial

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions import lease_table
from dfslib.namenode.sessions import writeback as session_writeback
from dfslib.tree.unlink import free_orphans
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.vfs.writeback import operation_queue
from tests.cluster.harness.vfs_and_directory import OWNER
from tests.stale import again_where_stale
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, with_mounts
from tests.unit.vfs.test_writeback import File, Programs, compare

_OPEN_MAX = 8
_STEPS = 150


class InterruptedPrograms(Programs):
    breaks = 0.02
    """How often connections end, or the namenode does."""

    def __init__(self, namenode: InProcess, mounts: list[VFS], chance: random.Random) -> None:
        super().__init__(mounts, chance)
        self._namenode = namenode
        self._open: list[tuple[VFS, Handle, File, bytes]] = []
        """With what they had in them then."""

    async def step(self) -> None:
        await self._namenode.engine.transact(lambda txn: free_orphans(txn, 100, self._namenode.sessions))
        number = self._chance.random()
        if number < self.breaks / 2:
            self.done.append("restart")
            await self._namenode.restart()
        elif number < self.breaks:
            self.done.append("break")
            await self._chance.choice(self._namenode.doors).all_out()
        elif number < 0.1:
            await again_where_stale(partial(self._open_one, self._mounts[self._mount], self._path()))
        elif number < 0.2 and self._open:
            await self._read_open()
        elif number < 0.25:
            await again_where_stale(partial(self._cut, self._mounts[self._mount], self._path()))
        else:
            await super().step()

    async def _open_one(self, vfs: VFS, path: tuple[bytes, ...]) -> None:
        if not self._is_reached(path) or (file := self.tree.get(path)) is None:
            return
        self.done.append(f"{self._mount} open {path}")
        attr = await vfs.lookup(PROGRAM, await self._directory(vfs, path), path[-1])
        opened = await vfs.open(PROGRAM, attr.ino, self._chance.choice((os.O_RDONLY, os.O_RDWR)))
        self._open.append((vfs, opened.handle, file, file.data))

    async def _read_open(self) -> None:
        vfs, handle, file, data = self._open[index := self._chance.randrange(len(self._open))]
        self.done.append(f"read what is open as {vfs._files.get(handle).file.ino}")
        found = b"".join(bytes(part) for part in await vfs.read(handle, 0, 1000))
        if file.data == data:
            assert found == data, self.done[-12:]
        if self._chance.random() < 0.5 or len(self._open) > _OPEN_MAX:
            del self._open[index]
            await vfs.flush(handle, OWNER)
            await vfs.release(handle)

    async def _cut(self, vfs: VFS, path: tuple[bytes, ...]) -> None:
        if not self._is_reached(path) or (file := self.tree.get(path)) is None:
            return
        size = self._chance.randrange(len(file.data) + 3)
        self.done.append(f"{self._mount} cut {path} to {size}")
        attr = await vfs.lookup(PROGRAM, await self._directory(vfs, path), path[-1])
        await vfs.setattr(PROGRAM, attr.ino, AttrUpdate(size=size), None)
        file.data = file.data[:size].ljust(size, b"\0")


class ProgramsBeside(InterruptedPrograms):
    """In a directory of their own: what others do is not seen there, and has the mount do other things meanwhile."""

    def __init__(self, base: bytes, namenode: InProcess, mounts: list[VFS], chance: random.Random) -> None:
        super().__init__(namenode, mounts, chance)
        self._base = base

    async def _directory(self, vfs: VFS, path: tuple[bytes, ...]) -> InodeId:
        ino = (await vfs.lookup(PROGRAM, ROOT, self._base)).ino
        for name in path[:-1]:
            ino = (await vfs.lookup(PROGRAM, ino, name)).ino
        return ino


@pytest.fixture(autouse=True)
def directories_are_given_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._REFUSED_S", 0.0)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._CHANGES", 1)


async def check(namenode: InProcess, done: list[list[str]]) -> None:
    for vfs in namenode.mounts:
        while vfs._writeback._steps:
            await vfs._writeback.until_flushed()
        assert not vfs._writeback._steps.lost, [one[-30:] for one in done]
        compare(namenode, vfs)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("count", [1, 2])
def test_mounts_are_as_one_local_disk_through_breaks(seed: int, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", 1 if seed % 2 else 1024)

    async def run(namenode: InProcess, *mounts: VFS) -> None:
        programs = InterruptedPrograms(namenode, list(mounts), random.Random(seed))
        for number in range(_STEPS):
            await programs.step()
            if number % 20 == 0:
                await check(namenode, [programs.done])

    with_mounts(count, run, completes=True)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("count", [1, 2])
def test_programs_are_not_in_each_others_way(seed: int, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Many things at once; in every other trial they wait for room."""
    monkeypatch.setattr(operation_queue, "UNFLUSHED_MAX", 12 if seed % 2 else 1024)

    async def run(namenode: InProcess, *mounts: VFS) -> None:
        groups = []
        for number in range(4):
            await mounts[0].mkdir(PROGRAM, ROOT, b"%d" % number, 0o755)
            chance = random.Random(4 * seed + number)
            groups.append(ProgramsBeside(b"%d" % number, namenode, list(mounts), chance))
            groups[-1].breaks = 0.0

        async def some(programs: ProgramsBeside) -> None:
            for _ in range(20):
                await programs.step()

        for _ in range(_STEPS // 20):
            await asyncio.gather(*map(some, groups))
            await check(namenode, [one.done for one in groups])

    with_mounts(count, run, completes=True)
