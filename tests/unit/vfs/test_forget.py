"""What a mount tells the namenode that it has forgotten."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.mount.fuse.notify import Device, KernelNotifier
from dfslib.mount.vfs import VFS
from dfslib.runtime.system import EXECUTOR
from dfslib.vfs.filesystem import AttrUpdate, Handle
from dfslib.wire import session as wire
from tests.deadline import until
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, find, with_mounts, write


def test_changes_in_the_top_directory_are_told_also_when_the_kernel_alone_has_names_there() -> None:
    """The kernel is never given that directory, and never forgets it."""

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(other, b"x", b"old")
        notifier = KernelNotifier(Device(os.dup(device)), [ino], EXECUTOR)
        one.attach(notifier)
        try:
            await one.lookup(PROGRAM, ROOT, b"x")
            one._leases.cache.forget()  # as when it is full, or the leave for its last name is taken back
            await one._forgets.flush()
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


async def forget(vfs: VFS, ino: InodeId) -> None:
    """That happens also while a program uses it: with fusepy the kernel is taken to know nothing."""
    vfs._leases.cache.forget()
    vfs.forget(ino)
    await vfs._forgets.flush()


def forgotten_before_the_answer(vfs: VFS, ino: InodeId) -> AbstractContextManager[object]:
    """The namenode does a request for names, and hears that the inode is forgotten. Only then the answer comes."""
    call = vfs._session.call

    async def answer_late(operation: wire.Operation, **options: Any) -> wire.Result:
        answer = await call(operation, **options)
        if isinstance(operation, wire.ReadDirectory | wire.Lookup | wire.Create):
            await forget(vfs, ino)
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
        pytest.param(b"x", lambda vfs, directory: vfs._lookups.files_after(directory, b"", 16), id="read ahead"),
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


@pytest.mark.parametrize("is_rewound", [False, True])
def test_an_open_directory_that_was_forgotten_shows_new_names(is_rewound: bool) -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        handle = (await one.opendir(PROGRAM, directory)).handle
        if is_rewound:
            assert await names(one, handle) == []
        await forget(one, directory)
        await other.mkdir(PROGRAM, directory, b"x", 0o755)
        assert await names(one, handle) == [b"x"]

    with_mounts(2, run)


def test_an_open_directory_shows_new_attributes_of_an_entry_that_was_forgotten() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(other, b"x", b"")
        with forgotten_before_the_answer(one, ino):
            handle = (await one.opendir(PROGRAM, ROOT)).handle
        await other.setattr(PROGRAM, ino, AttrUpdate(mode=0o600), None)
        assert [entry.attr.mode for entry in await one.readdir(PROGRAM, handle, 2)] == [0o600]

    with_mounts(2, run)


async def directory_with_two_names(one: VFS, other: VFS) -> tuple[InodeId, InodeId]:
    """The other mount makes d/x and d/new, and this one finds d. Returns the inodes of d and of d/new."""
    directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
    _, new = [(await other.symlink(PROGRAM, directory, name, name)).ino for name in (b"x", b"new")]
    await one.lookup(PROGRAM, ROOT, b"d")
    return directory, new


def test_a_rename_does_not_know_what_it_has_moved_out_of_a_directory_that_was_forgotten_meanwhile() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory, new = await directory_with_two_names(one, other)
        await one.lookup(PROGRAM, directory, b"x")
        call = one._session.call

        async def do_late(operation: wire.Operation, **options: Any) -> wire.Result:
            if isinstance(operation, wire.Rename):
                await one._forgets.flush()  # the rename itself has taken the directory's last name from the tree
                await other.rename(PROGRAM, directory, b"new", directory, b"x", 0)
            return await call(operation, **options)

        with patch.object(one._session, "call", do_late):
            await one.rename(PROGRAM, directory, b"x", ROOT, b"moved", 0)
        assert one._leases.cache.find(ROOT, b"moved") in (None, new)

    with_mounts(2, run)


def test_a_rename_does_not_go_by_a_name_that_was_given_in_a_forgotten_directory() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory, new = await directory_with_two_names(one, other)
        with forgotten_before_the_answer(one, directory):
            await one.lookup(PROGRAM, directory, b"x")
        await other.rename(PROGRAM, directory, b"new", directory, b"x", 0)
        await one.rename(PROGRAM, directory, b"x", directory, b"moved", 0)
        assert one._leases.cache.find(directory, b"moved") in (None, new)

    with_mounts(2, run)


def test_a_file_that_was_opened_without_asking_is_forgotten_only_when_it_is_closed() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(other, b"x", b"old")
        await one.lookup(PROGRAM, ROOT, b"x")
        handle = await find(one, ino)
        await forget(one, ino)
        await write(other, b"x", b"newer")
        await one._session.ask(wire.RENEW)  # answered behind what is pushed
        assert b"".join(await one.read(handle, 0, 100)) == b"newer"
        await forget(one, ino)
        mark = one._leases.epoch
        await one.release(handle)
        await until(lambda: not one._files.is_open(ino))
        await one._forgets.flush()
        assert one._leases.was_any_released([ino], mark)

    with_mounts(2, run)


def test_a_directory_is_not_forgotten_while_the_mount_asks_for_it() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        other._session.writeback = other._files.writeback = None
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        await one.lookup(PROGRAM, ROOT, b"d")
        ask, own = one._session.ask, one._writeback._directories

        async def answer_late(operation: wire.Operation, **options: Any) -> wire.Result:
            answer = await ask(operation, **options)
            if isinstance(operation, wire.Acquire):
                one._leases.cache.changed(directory)
                await one._forgets.flush()
            return answer

        with patch.object(one._session, "ask", answer_late):
            own.will_change(directory)
            await asyncio.gather(*own.asking.values())
        assert one._writeback._keys.has_names(directory)
        await one.getattr(PROGRAM, directory, None)
        await other.setattr(PROGRAM, directory, AttrUpdate(mode=0o700), None)
        await ask(wire.RENEW)  # answered behind what is pushed
        assert (await one.getattr(PROGRAM, directory, None)).mode == 0o700

    with_mounts(2, run, completes=True)
