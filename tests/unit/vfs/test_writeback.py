"""A mount completes itself what programs do in directories that are its own: nobody can tell, on any mount."""

from __future__ import annotations

import os
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import pytest
from msgspec.structs import replace

from dfslib.errors import DfsError, Exists, IsADirectory, NotADirectory, NotEmpty, NotFound, Stale
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions import lease_table
from dfslib.namenode.sessions import writeback as session_writeback
from dfslib.tree import records
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.vfs.writeback import leased_keys, operation_queue
from dfslib.vfs.writeback.leased_keys import NotLeased
from tests.cluster.harness.vfs_and_directory import OWNER
from tests.stale import again_where_stale
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, counted, read, with_mounts


@dataclass(eq=False)
class File:
    """One, whatever names it has."""

    data: bytes


Tree = dict[tuple[bytes, ...], File | None]
"""By path; None: a directory."""
NAMES = (b"a", b"b", b"c")


async def make(vfs: VFS, directory: InodeId, name: bytes, data: bytes) -> InodeId:
    attr, opened = await vfs.create(PROGRAM, directory, name, 0o644, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    await vfs.write(PROGRAM, opened.handle, 0, data, append=False)
    await vfs.flush(opened.handle, OWNER)
    await vfs.release(opened.handle)
    return attr.ino


async def own_directory(vfs: VFS, name: bytes = b"d") -> InodeId:
    """One that the namenode has given to the mount."""
    directory = (await vfs.mkdir(PROGRAM, ROOT, name, 0o755)).ino
    given, number = vfs._writeback._keys, 0
    while not (given.has_names(directory) and given.numbers_left):
        await make(vfs, directory, b"first%d" % number, b"")
        number += 1
    return directory


def test_files_are_made_without_asking() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        asked = counted(one)
        for number in range(50):
            ino = await make(one, directory, b"%d" % number, b"")
            assert (await one.getattr(PROGRAM, ino, None)).nlink == 1
            await one.rename(PROGRAM, directory, b"%d" % number, directory, b"new", 0)
            await one.unlink(PROGRAM, directory, b"new")
            with pytest.raises(NotFound):
                await one.lookup(PROGRAM, directory, b"new")
        assert not {"Create", "Rename", "Unlink", "Lookup", "GetAttr"} & asked.keys()

    with_mounts(2, run, completes=True)


def test_a_large_directory_is_given_without_its_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", 3)
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._REFUSED_S", 0.0)

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        for number in range(10):
            await make(other, directory, b"old%d" % number, b"old")
        await make(one, directory, b"first", b"")
        while not one._writeback._keys.has_names(directory):
            await make(one, directory, b"first", b"")
            await one.unlink(PROGRAM, directory, b"first")
        asked = counted(one)
        for number in range(10):
            with pytest.raises(NotFound):  # as the kernel looks first
                await one.lookup(PROGRAM, directory, b"%d" % number)
            await make(one, directory, b"%d" % number, b"new")
            old = await one.lookup(PROGRAM, directory, b"old%d" % number)
            assert await read(one, old.ino) == b"old"
            await one.rename(PROGRAM, directory, b"%d" % number, directory, b"old%d" % number, 0)
            with pytest.raises(NotFound):
                await one.lookup(PROGRAM, directory, b"%d" % number)
        assert not {"Create", "Rename", "Write"} & asked.keys()
        for number in range(10):
            assert await read(other, (await other.lookup(PROGRAM, directory, b"old%d" % number)).ino) == b"new"

    with_mounts(2, run, completes=True)


def test_names_that_were_removed_from_a_large_directory_stay_away(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also where more are missing than are remembered, and the namenode has not been told."""
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", 0)
    monkeypatch.setattr(leased_keys, "_MISSING_MAX", 2)
    monkeypatch.setattr(operation_queue, "_COLLECT_S", 3600.0)

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        names = [b"%d" % number for number in range(10)]
        for name in names:
            await make(one, directory, name, b"")
        await one._writeback.until_flushed()
        for name in names:
            await one.unlink(PROGRAM, directory, name)
        for name in names:
            with pytest.raises(NotFound):
                await one.lookup(PROGRAM, directory, name)

    with_mounts(1, run, completes=True)


def test_what_a_mount_has_closed_another_one_sees_at_once() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        for number in range(20):
            await make(one, directory, b"%d" % number, b"%d" % number)
        assert (await other.lookup(PROGRAM, ROOT, b"d")).nlink == 2
        for number in range(20):
            found = await other.lookup(PROGRAM, directory, b"%d" % number)
            assert await read(other, found.ino) == b"%d" % number
        await make(other, directory, b"theirs", b"x")
        assert await read(one, (await one.lookup(PROGRAM, directory, b"theirs")).ino) == b"x"

    with_mounts(2, run, completes=True)


def test_a_name_is_made_once_by_two_mounts() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await one.mkdir(PROGRAM, directory, b"lock", 0o755)
        with pytest.raises(Exists):
            await other.mkdir(PROGRAM, directory, b"lock", 0o755)

    with_mounts(2, run, completes=True)


def test_a_file_that_gets_a_name_elsewhere_has_what_was_written() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        for number in range(20):
            ino = await make(one, directory, b"%d" % number, b"%d" % number)
            await one.link(PROGRAM, ino, ROOT, b"%d" % number)
            assert await read(other, (await other.lookup(PROGRAM, ROOT, b"%d" % number)).ino) == b"%d" % number

    with_mounts(2, run, completes=True)


def test_what_was_done_survives_a_lost_session() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await namenode.cut(0)
        doing = [await make(one, directory, b"%d" % number, b"kept") for number in range(3) if one._session.has_lease]
        await namenode.give_up(0)
        namenode.doors[0].is_open = True
        await one._writeback.until_flushed()
        for number in range(len(doing)):
            assert await read(other, (await other.lookup(PROGRAM, directory, b"%d" % number)).ino) == b"kept"

    with_mounts(2, run, completes=True)


def test_a_mount_that_is_cut_off_holds_others_up_until_its_session_ends() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await namenode.evict(0)
        await make(other, directory, b"theirs", b"x")
        namenode.doors[0].is_open = True
        ino = (await one.lookup(PROGRAM, directory, b"theirs")).ino
        with pytest.raises(Stale):  # names from before the cut are looked up again, as the kernel does
            await read(one, ino)
        assert await read(one, (await one.lookup(PROGRAM, directory, b"theirs")).ino) == b"x"

    with_mounts(2, run, completes=True)


def compare(namenode: InProcess, vfs: VFS) -> None:
    """What a mount has made of the metadata, and what the namenode has."""
    given = vfs._writeback._keys
    assert given._parents.keys() == given._names.keys()
    for ino in given._private | given._names.keys():
        attr = namenode.engine.read(partial(records.find_attr, ino=ino))
        with suppress(NotLeased):
            if attr is None:  # it was open when it was removed
                assert given.attr(ino).nlink == 0
                continue
            assert not attr.is_dir or ino not in given._names or ino in given.below([attr.parent])
            assert replace(given.attr(ino), atime_ns=attr.atime_ns) == attr  # which others may tell later


class Programs:
    """On several mounts, one after the other, beside what a directory on a local disk would have."""

    def __init__(self, mounts: list[VFS], chance: random.Random) -> None:
        self._mounts = mounts
        self._chance = chance
        self._mount = 0
        self.tree: Tree = {(): None}
        self.done: list[str] = []

    async def step(self) -> None:
        if self._chance.random() < 0.04:
            self._mount = self._chance.randrange(len(self._mounts))
        mount = self._mount
        operation = self._chance.choice([
            self._write, self._write, self._append, self._link, self._mkdir, self._remove, self._rename, self._look,
        ])  # fmt: skip
        paths = [self._path(), self._path()]
        self.done.append(f"{mount} {operation.__name__} {paths}")
        await again_where_stale(lambda: operation(self._mounts[mount], *paths))

    def _path(self) -> tuple[bytes, ...]:
        return tuple(self._chance.choice(NAMES) for _ in range(self._chance.choice((1, 2, 2, 2, 3))))

    async def _directory(self, vfs: VFS, path: tuple[bytes, ...]) -> InodeId:
        ino = ROOT
        for name in path[:-1]:
            ino = (await vfs.lookup(PROGRAM, ino, name)).ino
        return ino

    async def _expect(self, expected: type[DfsError] | None, doing: Callable[[], Awaitable[object]]) -> bool:
        """Whether it was done, as it should have been."""
        try:
            await doing()
        except Stale:
            raise
        except DfsError as error:
            assert expected is not None, f"{error!r}: {self.done[-8:]}"
            assert isinstance(error, expected), f"{error!r}, not {expected}: {self.done[-8:]}"
            return False
        assert expected is None, f"no {expected}: {self.done[-8:]}"
        return True

    def _is_reached(self, path: tuple[bytes, ...]) -> bool:
        return all(path[:depth] in self.tree and self.tree[path[:depth]] is None for depth in range(len(path)))

    async def _write(self, vfs: VFS, path: tuple[bytes, ...], _: object) -> None:
        if not self._is_reached(path):
            return
        data = b"%d" % len(self.done)
        expected = IsADirectory if path in self.tree and self.tree[path] is None else None
        parent = await self._directory(vfs, path)
        if expected is None and await self._expect(None, lambda: make(vfs, parent, path[-1], data)):
            if (file := self.tree.get(path)) is not None:
                file.data = data
            else:
                self.tree[path] = File(data)

    async def _append(self, vfs: VFS, path: tuple[bytes, ...], _: object) -> None:
        """Or write over the beginning; and sync, or not."""
        if not self._is_reached(path) or (file := self.tree.get(path)) is None:
            return
        data, append = b"%d," % len(self.done), self._chance.random() < 0.6
        attr = await vfs.lookup(PROGRAM, await self._directory(vfs, path), path[-1])
        opened = await vfs.open(PROGRAM, attr.ino, os.O_WRONLY | os.O_APPEND * append)
        await vfs.write(PROGRAM, opened.handle, len(file.data) if append else 0, data, append=append)
        if self._chance.random() < 0.3:
            await vfs.fsync(opened.handle, data_only=False)
        await vfs.flush(opened.handle, OWNER)
        await vfs.release(opened.handle)
        file.data = file.data + data if append else data + file.data[len(data) :]

    async def _link(self, vfs: VFS, old: tuple[bytes, ...], new: tuple[bytes, ...]) -> None:
        if not self._is_reached(old) or not self._is_reached(new) or (file := self.tree.get(old)) is None:
            return
        ino = (await vfs.lookup(PROGRAM, await self._directory(vfs, old), old[-1])).ino
        target = await self._directory(vfs, new)
        if await self._expect(Exists if new in self.tree else None, lambda: vfs.link(PROGRAM, ino, target, new[-1])):
            self.tree[new] = file

    async def _mkdir(self, vfs: VFS, path: tuple[bytes, ...], _: object) -> None:
        if self._is_reached(path):
            parent = await self._directory(vfs, path)
            expected = Exists if path in self.tree else None
            if await self._expect(expected, lambda: vfs.mkdir(PROGRAM, parent, path[-1], 0o755)):
                self.tree[path] = None

    async def _remove(self, vfs: VFS, path: tuple[bytes, ...], _: object) -> None:
        if not self._is_reached(path):
            return
        parent = await self._directory(vfs, path)
        if path not in self.tree:
            await self._expect(NotFound, lambda: vfs.unlink(PROGRAM, parent, path[-1]))
        elif self.tree[path] is not None:
            await self._expect(None, lambda: vfs.unlink(PROGRAM, parent, path[-1]))
            del self.tree[path]
        else:
            expected = NotEmpty if any(one[:-1] == path for one in self.tree if one) else None
            if await self._expect(expected, lambda: vfs.rmdir(PROGRAM, parent, path[-1])):
                del self.tree[path]

    async def _rename(self, vfs: VFS, old: tuple[bytes, ...], new: tuple[bytes, ...]) -> None:
        if not self._is_reached(old) or not self._is_reached(new) or new[: len(old)] == old:
            return
        expected: type[DfsError] | None = None
        if old not in self.tree:
            expected = NotFound
        elif new in self.tree and self.tree[old] is None and self.tree[new] is not None:
            expected = NotADirectory
        elif new in self.tree and self.tree[new] is None:
            is_empty = not any(one[:-1] == new for one in self.tree if one)
            expected = IsADirectory if self.tree[old] is not None else None if is_empty else NotEmpty
        source, target = await self._directory(vfs, old), await self._directory(vfs, new)
        is_same = old in self.tree and self.tree[old] is not None and self.tree[old] is self.tree.get(new)
        if (
            await self._expect(expected, lambda: vfs.rename(PROGRAM, source, old[-1], target, new[-1], 0))
            and not is_same
        ):
            self.tree.pop(new, None)
            for path in [one for one in self.tree if one[: len(old)] == old]:
                self.tree[new + path[len(old) :]] = self.tree.pop(path)

    async def _look(self, vfs: VFS, path: tuple[bytes, ...], _: object) -> None:
        if not self._is_reached(path):
            return
        parent = await self._directory(vfs, path)
        if path not in self.tree:
            await self._expect(NotFound, lambda: vfs.lookup(PROGRAM, parent, path[-1]))
            return
        attr = await vfs.lookup(PROGRAM, parent, path[-1])
        assert attr.is_dir == (self.tree[path] is None), self.done[-8:]
        if (file := self.tree[path]) is not None:
            assert await read(vfs, attr.ino) == file.data, self.done[-8:]
            found = await vfs.getattr(PROGRAM, attr.ino, None)
            assert found.size == len(file.data), self.done[-8:]
            assert found.nlink == sum(one is file for one in self.tree.values()), self.done[-8:]
            await again_where_stale(lambda: vfs.setattr(PROGRAM, attr.ino, AttrUpdate(mode=0o600), None))
        else:
            opened = await vfs.opendir(PROGRAM, attr.ino)
            names = {entry.name for entry in await vfs.readdir(PROGRAM, opened.handle, 0)} - {b".", b".."}
            assert names == {one[-1] for one in self.tree if one[:-1] == path and one}, self.done[-8:]
            vfs.releasedir(opened.handle)
            subdirectories = sum(one[:-1] == path and value is None for one, value in self.tree.items() if one)
            assert (await vfs.getattr(PROGRAM, attr.ino, None)).nlink == 2 + subdirectories, self.done[-8:]


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("count", [1, 2])
def test_mounts_are_as_one_local_disk(seed: int, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Directories are given at once, and at once again; in every other trial names are told only of those with one."""
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", 1 if seed % 2 else 1024)
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._REFUSED_S", 0.0)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._CHANGES", 1)

    async def run(namenode: InProcess, *mounts: VFS) -> None:
        programs = Programs(list(mounts), random.Random(seed))
        for number in range(400):
            await programs.step()
            if number % 20 == 0:
                for vfs in mounts:
                    while vfs._writeback._steps:
                        await vfs._writeback.until_flushed()
                    compare(namenode, vfs)
        assert any(vfs._writeback.completed for vfs in mounts)

    with_mounts(count, run, completes=True)


def test_private_files_are_rewritten_without_requests() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        ino = await make(one, directory, b"file", b"the first and longer text")
        await one.setattr(PROGRAM, ino, AttrUpdate(mode=0o6755), None)
        await one._writeback.until_flushed()
        asked = counted(one)
        opened = await one.open(PROGRAM, ino, os.O_WRONLY | os.O_TRUNC, kill_privileges=True)
        emptied = await one.getattr(PROGRAM, ino, None)
        assert (emptied.size, emptied.allocated, emptied.mode) == (0, 0, 0o755)
        await one.write(PROGRAM, opened.handle, 0, b"short", append=False)
        await one.flush(opened.handle, OWNER)
        await one.release(opened.handle)
        assert not {"Open", "SetAttr", "Write"} & asked.keys()
        assert await other.lookup(PROGRAM, directory, b"file") == await one.getattr(PROGRAM, ino, None)
        opened = await other.open(PROGRAM, ino, os.O_RDONLY)
        assert b"".join(await other.read(opened.handle, 0, 100)) == b"short"
        assert not one._writeback.losses

    with_mounts(2, run, completes=True)


def test_fsync_of_a_leased_directory_only_flushes() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        opened = await one.opendir(PROGRAM, directory)
        await make(one, directory, b"file", b"")
        asked = counted(one)
        await one.fsyncdir(opened.handle)
        assert "Sync" not in asked
        assert not one._writeback.unflushed_files()

    with_mounts(1, run, completes=True)
