"""The namenode tells a mount of one change of a file, and of no other until it is asked again. What follows that one is
seen all the same: by who reads, and by who has written something else meanwhile."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.vfs.filesystem import AttrUpdate, Caller, Handle, LockOwner
from dfslib.wire.session import Attributes, GetAttr, Level, Recall
from tests.unit.vfs.in_process import InProcess

PROGRAM = Caller(0, 0, 7)
Opened = tuple[VFS, Handle]


def with_two_mounts(test: Callable[[InodeId, Opened, Opened], Awaitable[None]]) -> None:
    """Both have the same file open, and have read it."""

    async def run() -> None:
        namenode = InProcess(random.Random(1))
        await namenode.start(2)
        here, there = namenode.mounts
        try:
            attr, opened = await there.create(PROGRAM, ROOT, b"f", 0o644, os.O_WRONLY | os.O_CREAT)
            await write(there, opened.handle, 0, b"........")
            await here.lookup(PROGRAM, ROOT, b"f")
            mine = (await here.open(PROGRAM, attr.ino, os.O_RDWR)).handle
            assert await read(here, mine) == b"........"
            await test(attr.ino, (here, mine), (there, opened.handle))
        finally:
            await namenode.close()

    asyncio.run(run())


async def write(vfs: VFS, handle: Handle, offset: int, data: bytes) -> None:
    await vfs.write(PROGRAM, handle, offset, data, append=False)
    await vfs.fsync(handle, data_only=False)


async def read(vfs: VFS, handle: Handle) -> bytes:
    return b"".join(bytes(part) for part in await vfs.read(handle, 0, 100))


async def change_twice(ino: InodeId, there: Opened) -> None:
    """Of the second change, nobody is told."""
    vfs, handle = there
    await vfs.setattr(PROGRAM, ino, AttrUpdate(mode=0o600), handle)
    await write(vfs, handle, 0, b"new")


def test_a_change_that_crosses_with_the_question_for_attributes_is_read() -> None:
    async def run(ino: InodeId, here: Opened, there: Opened) -> None:
        vfs, handle = here
        await change_twice(ino, there)
        call: Any = vfs._session.call

        async def crossed(operation: Any) -> Any:
            answer = await call(operation)
            vfs.recalled(Recall(Level.NONE, [ino]))  # of a change of attributes that the answer may have, or not
            vfs._session.call = call  # type: ignore[method-assign]
            return answer

        vfs._session.call = crossed  # type: ignore[method-assign,assignment]
        assert await read(vfs, handle) == b"new....."

    with_two_mounts(run)


def test_a_commit_is_not_laid_over_what_was_there_before_others_wrote() -> None:
    """There are no datanodes here, whose blocks are laid over the layout that is known: so only the answer comes."""

    async def run(ino: InodeId, here: Opened, there: Opened) -> None:
        vfs, handle = here
        file = vfs._files.get(handle).file
        answer = await vfs._session.call(GetAttr(ino))
        assert isinstance(answer, Attributes)
        vfs._files.states.committed(file, answer, vfs._leases.epoch)
        assert file.layouts.find(0) is not None
        await change_twice(ino, there)
        answer = await vfs._session.call(GetAttr(ino))
        assert isinstance(answer, Attributes)
        vfs._files.states.committed(file, answer, vfs._leases.epoch)
        assert file.layouts.find(0) is None

    with_two_mounts(run)


def test_the_kernel_does_not_keep_pages_from_before_a_change_that_nobody_told_of() -> None:
    async def run(ino: InodeId, here: Opened, there: Opened) -> None:
        vfs, handle = here
        assert (await vfs.open(PROGRAM, ino, os.O_RDONLY)).keep_cache
        await write(vfs, handle, 5, b"own")
        assert (await vfs.open(PROGRAM, ino, os.O_RDONLY)).keep_cache, "they went along"
        await change_twice(ino, there)
        await write(vfs, handle, 5, b"two")
        assert not (await vfs.open(PROGRAM, ino, os.O_RDONLY)).keep_cache

    with_two_mounts(run)


@pytest.mark.parametrize("use", ["read", "flush", "try_flush"])
def test_each_open_drops_older_pages_until_one_is_known_to_have_done_so(use: str) -> None:
    async def run(ino: InodeId, here: Opened, there: Opened) -> None:
        vfs, older = here
        await change_twice(ino, there)
        first = await vfs.open(PROGRAM, ino, os.O_RDONLY)
        await read(vfs, older)
        assert not first.keep_cache
        assert not (await vfs.open(PROGRAM, ino, os.O_RDONLY)).keep_cache
        if use == "read":
            await read(vfs, first.handle)
        elif use == "flush":
            await vfs.flush(first.handle, LockOwner(1))
        else:
            vfs.try_flush(first.handle, LockOwner(1))
        assert (await vfs.open(PROGRAM, ino, os.O_RDONLY)).keep_cache

    with_two_mounts(run)
