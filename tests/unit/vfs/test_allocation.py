"""Files that grow or share bytes while another mount changes them: what that one did in between stays."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from typing import Any

from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import AttrUpdate, Caller, Handle
from tests.unit.vfs.in_process import InProcess

PROGRAM = Caller(0, 0, 7)


async def create(vfs: VFS, name: bytes, data: bytes) -> tuple[InodeId, Handle]:
    attr, opened = await vfs.create(PROGRAM, ROOT, name, 0o644, os.O_RDWR)
    await write(vfs, opened.handle, 0, data)
    return attr.ino, opened.handle


async def write(vfs: VFS, handle: Handle, offset: int, data: bytes) -> None:
    await vfs.write(PROGRAM, handle, offset, data, append=False)
    await vfs.fsync(handle, data_only=False)


def meanwhile(vfs: VFS, others: Callable[[], Awaitable[object]]) -> None:
    """Others do this when the mount has decided what it asks for next, and has not asked."""
    files: Any = vfs._files
    change = files.change

    async def after_others(ino: InodeId, make: Any) -> Any:
        files.change = change
        await others()
        return await change(ino, make)

    files.change = after_others


def test_growing_cuts_nothing_that_another_mount_has_written_since() -> None:
    async def run() -> None:
        namenode = InProcess(random.Random(1))
        await namenode.start(2)
        here, there = namenode.mounts
        ino, handle = await create(here, b"f", b"begin")
        other = (await there.open(PROGRAM, ino, os.O_RDWR)).handle
        meanwhile(here, lambda: write(there, other, 5, b"written by another mount"))
        await here.fallocate(PROGRAM, handle, 0, 0, 10)
        assert namenode.content(ino) == b"beginwritten by another mount"
        await here.fallocate(PROGRAM, handle, 0, 0, 40)
        assert namenode.content(ino) == b"beginwritten by another mount".ljust(40, b"\0")
        await namenode.close()

    asyncio.run(run())


def test_no_more_is_said_to_be_copied_than_was() -> None:
    """Who is told of more goes on behind it, and leaves a hole."""

    async def run() -> None:
        namenode = InProcess(random.Random(1))
        await namenode.start(2)
        here, there = namenode.mounts
        ino, source = await create(here, b"source", b"0123456789")
        goal, target = await create(here, b"target", b"")
        meanwhile(here, lambda: there.setattr(PROGRAM, ino, AttrUpdate(size=4), None))
        assert await here.copy_range(PROGRAM, source, 0, target, 0, 10) == 4
        assert namenode.content(goal) == b"0123"
        await namenode.close()

    asyncio.run(run())
