"""What a mount tells the namenode that it has forgotten."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.mount.filesystem import Handle
from dfslib.mount.fuse_notify import KernelNotifier
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import EXECUTOR
from dfslib.wire import session as wire
from tests.unit.mount.in_process import InProcess
from tests.unit.mount.test_leaves import PROGRAM, with_mounts, write


def test_changes_in_the_top_directory_are_told_also_when_the_kernel_alone_has_names_there() -> None:
    """The kernel is never given that directory, and never forgets it."""

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(other, b"x", b"old")
        notifier = KernelNotifier(device, 45, [ino], EXECUTOR)
        one.attach(notifier)
        try:
            await one.lookup(PROGRAM, ROOT, b"x")
            one._tree.forget()  # as when it is full, or the leave for its last name is taken back
            await one._forgetting.tell()
            assert one._names.find(ROOT, b"x") == ino
            await other.unlink(PROGRAM, ROOT, b"x")
            await one.getattr(PROGRAM, ROOT, None)  # answered behind what is pushed
            assert one._names.find(ROOT, b"x") is None
        finally:
            await notifier.invalidate_inode(ROOT)  # all before it is written by then
            notifier.close()

    with Path(os.devnull).open("wb") as file:
        device = file.fileno()
        with_mounts(2, run)


async def forget(vfs: VFS, directory: InodeId) -> None:
    """The namenode is told so, also while a program works there: fusepy's kernel is taken to know nothing."""
    vfs._tree.forget()
    vfs.forget(directory)
    await vfs._forgetting.tell()


def forgotten_before_the_answer(vfs: VFS, directory: InodeId) -> AbstractContextManager[object]:
    """The namenode does a request for names, and hears that the directory is forgotten. Only then the answer comes."""
    call = vfs._session.call

    async def answer_late(operation: wire.Operation, **options: Any) -> wire.Result:
        answer = await call(operation, **options)
        if isinstance(operation, wire.ReadDirectory | wire.Lookup | wire.Create):
            await forget(vfs, directory)
        return answer

    return patch.object(vfs._session, "call", answer_late)


async def names(vfs: VFS, handle: Handle) -> list[bytes]:
    return [entry.name for entry in await vfs.readdir(PROGRAM, handle, 0)][2:]


async def listed(vfs: VFS, directory: InodeId) -> list[bytes]:
    handle = (await vfs.opendir(PROGRAM, directory)).handle
    try:
        return await names(vfs, handle)
    finally:
        vfs.releasedir(handle)


@pytest.mark.parametrize(
    ("name", "ask"),
    [
        pytest.param(b"x", listed, id="listing"),
        pytest.param(b"x", lambda vfs, directory: vfs.lookup(PROGRAM, directory, b"x"), id="lookup"),
        pytest.param(b"x", lambda vfs, directory: vfs._lookups.files_behind(directory, b"", 16), id="read ahead"),
        pytest.param(b"y", lambda vfs, directory: vfs.mkdir(PROGRAM, directory, b"y", 0o755), id="mkdir"),
    ],
)
def test_no_name_is_kept_from_an_answer_whose_directory_was_forgotten_meanwhile(
    name: bytes, ask: Callable[[VFS, InodeId], Awaitable[object]]
) -> None:
    """Seed 35 of `any`."""

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        await other.mkdir(PROGRAM, directory, b"x", 0o755)
        with forgotten_before_the_answer(one, directory):
            await ask(one, directory)
        await other.rename(PROGRAM, directory, name, directory, b"moved", 0)
        moved = await one.lookup(PROGRAM, directory, b"moved")  # answered behind what is pushed
        assert one.find_name(PROGRAM, directory, b"moved") == moved
        assert one.find_name(PROGRAM, directory, name) is None

    with_mounts(2, run)


def test_an_empty_listing_is_not_kept_either() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        with forgotten_before_the_answer(one, directory):
            await listed(one, directory)
        await other.mkdir(PROGRAM, directory, b"x", 0o755)
        await one.lookup(PROGRAM, ROOT, b"d")
        assert not one.is_missing(PROGRAM, directory, b"x")

    with_mounts(2, run)
