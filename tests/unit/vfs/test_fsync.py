"""What an fsync has to ask for, and what needs none."""

from __future__ import annotations

import os

from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, counted, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory


def test_what_is_on_disk_is_not_asked_for_again() -> None:
    """As initdb does it, which syncs a thousand files that others of its processes have closed."""

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        data = os.urandom(40_000)
        ino = await make(one, directory, b"f", data)
        await one._writeback.until_flushed()
        asked = counted(one)
        opened = await one.open(PROGRAM, ino, os.O_RDWR)
        await one.fsync(opened.handle, data_only=False)
        assert not asked
        assert b"".join(await one.read(opened.handle, 0, len(data))) == data
        await one.release(opened.handle)

    with_mounts(1, run, completes=True)


def test_a_copy_is_on_disk_when_it_is_synced() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        source = await make(one, ROOT, b"source", os.urandom(40_000))
        _, target = await one.create(PROGRAM, ROOT, b"target", 0o644, os.O_WRONLY | os.O_CREAT)
        opened = await one.open(PROGRAM, source, os.O_RDONLY)
        await one.copy_range(PROGRAM, opened.handle, 0, target.handle, 0, 40_000)
        asked = counted(one)
        await one.fsync(target.handle, data_only=False)
        assert asked["Sync"] == 1

    with_mounts(1, run)
