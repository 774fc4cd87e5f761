"""syncfs(2), as kernels ask for it that pass it on."""

from __future__ import annotations

import os

import pytest

from dfslib.errors import InputOutput, NoSpace, Unavailable
from dfslib.model import ROOT
from dfslib.mount.fuse.protocol import Op
from dfslib.mount.fuse.requests import KernelRequest, Owners, Requests
from dfslib.mount.vfs import VFS
from dfslib.vfs.data import writer
from dfslib.vfs.writeback import operation_queue
from tests.deadline import DEADLINE_S, until
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, counted, with_mounts
from tests.unit.vfs.test_space_grant import leave_room
from tests.unit.vfs.test_writeback import make, own_directory


async def syncfs(vfs: VFS) -> None:
    await Requests(vfs, Owners()).handle(KernelRequest(Op.SYNCFS, 1, ROOT, PROGRAM, memoryview(bytes(8))))


async def copy(vfs: VFS, name: bytes) -> None:
    """A file that is closed, and of which the mount cannot know that it is on disks."""
    source = await vfs.open(PROGRAM, await make(vfs, ROOT, b"source", b"content"), os.O_RDONLY)
    _, target = await vfs.create(PROGRAM, ROOT, name, 0o644, os.O_WRONLY | os.O_CREAT)
    await vfs.copy_range(PROGRAM, source.handle, 0, target.handle, 0, 7)
    for opened in (source, target):
        await vfs.release(opened.handle)


def test_files_that_are_open_and_those_that_are_closed_come_to_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await copy(one, b"closed")
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        attr, opened = await one.create(PROGRAM, directory, b"open", 0o644, os.O_WRONLY | os.O_CREAT)
        await one.write(PROGRAM, opened.handle, 0, b"written", append=False)
        asked = counted(one)
        await syncfs(one)
        assert namenode.content(attr.ino) == b"written"
        await syncfs(one)
        assert asked["Sync"] == 1

    with_mounts(1, run, completes=True)


def test_disks_are_waited_for_as_by_fsync_and_nothing_is_lost_where_they_are_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        await copy(one, b"closed")
        asked = counted(one)
        with monkeypatch.context() as patch, pytest.raises(Unavailable, match="waiting for the datanodes to sync"):
            patch.setattr(writer, "_SYNC_TIMEOUTS", 0)
            await syncfs(one)
        with monkeypatch.context() as patch:
            patch.setattr(one._session, "timeout_s", 0)  # any disk takes longer than the namenode may be away
            await syncfs(one)
        assert asked["Sync"] == 2

    with_mounts(1, run)


def test_a_loss_is_told_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await syncfs(one)
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await one.mkdir(PROGRAM, directory, b"new", 0o755)
        await namenode.evict(0)
        await other.mknod(PROGRAM, directory, b"new", 0o644, 0)
        namenode.doors[0].is_open = True
        with pytest.raises(InputOutput):
            await syncfs(one)
        await syncfs(one)

    with_mounts(2, run, completes=True)


def test_bytes_that_were_lost_before_the_call_are_told_of_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        attr, opened = await one.create(PROGRAM, ROOT, b"f", 0o644, os.O_WRONLY | os.O_CREAT)
        await one.write(PROGRAM, opened.handle, 0, b"taken", append=False)
        await leave_room(namenode, one, 0, monkeypatch)
        await one._files.written(attr.ino)  # as it is sent a second later, with nobody waiting
        with pytest.raises(NoSpace):
            await syncfs(one)
        await syncfs(one)
        with pytest.raises(NoSpace):
            await one.fsync(opened.handle, data_only=False)

    with_mounts(1, run)


def test_not_all_files_are_remembered_until_somebody_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dfslib.vfs.ops.syncfs._UNSYNCED_MAX", 16)

    async def run(namenode: InProcess, one: VFS) -> None:
        asked = counted(one)
        for number in range(17):
            await copy(one, b"%d" % number)
        await until(lambda: len(one._syncing._unsynced) == 16)
        assert asked["Sync"] == 1

    with_mounts(1, run)
