"""What a mount completes itself, while other things happen: restarts, lost connections, other programs' changes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

import pytest

from dfslib.errors import DfsError, Exists, InputOutput, NoSpace, Stale, Unavailable
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.operations.once import expire
from dfslib.namenode.sessions import lease_table
from dfslib.namenode.sessions import writeback as session_writeback
from dfslib.runtime.system import CLOCK
from dfslib.tree import keys, records
from dfslib.tree.unlink import free_orphans
from dfslib.vfs.filesystem import AttrUpdate
from dfslib.vfs.writeback import operation_queue
from dfslib.wire import session as wire
from dfslib.wire.session import FromNamenode
from tests.cluster.harness.vfs_and_directory import OWNER
from tests.deadline import DEADLINE_S, until
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_operation_queue import asked, session_of
from tests.unit.vfs.test_read_leases import PROGRAM, read, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory


@contextmanager
def losing_answers(vfs: VFS) -> Iterator[None]:
    """The mount does not hear that the namenode has done its steps."""
    take = vfs._session._take

    def without_answers(message: FromNamenode) -> None:
        if not isinstance(message, wire.Answer) or not isinstance(message.result, wire.Followed):
            take(message)

    vfs._session._take = without_answers  # type: ignore[method-assign]
    try:
        yield
    finally:
        vfs._session._take = take  # type: ignore[method-assign]


async def own_again(vfs: VFS, directory: InodeId) -> None:
    """One that was the mount's until the connection ended."""
    number = 0
    while not vfs._writeback._keys.has_names(directory):
        number += 1
        try:
            await make(vfs, directory, b"again%d" % number, b"")
        except Stale:  # the kernel looks the path up again
            await vfs.lookup(PROGRAM, ROOT, b"d")


def test_directories_made_after_a_restart_are_the_mounts_own_at_the_namenode_too() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await namenode.restart()
        await own_again(one, directory)
        made = (await one.mkdir(PROGRAM, directory, b"made", 0o755)).ino
        await one._writeback.until_flushed()
        is_owner = namenode.sessions.leases.table.owners.get(made) is session_of(namenode, "m0").leases
        assert is_owner == one._writeback._keys.has_names(made)

    with_mounts(1, run, completes=True)


def test_a_name_that_was_missing_when_the_directory_was_listed_here_is_found_once_others_have_made_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await one.mkdir(PROGRAM, await own_directory(one), b"made", 0o755)).ino
        opened = await one.opendir(PROGRAM, directory)
        await one.readdir(PROGRAM, opened.handle, 0)
        assert one.is_missing(PROGRAM, directory, b"new")
        await one._writeback.until_flushed()
        recalled = one.recalled  # notifications may be late, but recalls are waited for
        monkeypatch.setattr(one, "recalled", lambda recall: recall.to is wire.Level.NONE or recalled(recall))
        await make(other, directory, b"new", b"")
        assert not one.is_missing(PROGRAM, directory, b"new")

    with_mounts(2, run, completes=True)


def test_who_closes_a_small_file_is_told_that_there_is_no_space(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)

        def refuse(*_: object) -> None:
            raise NoSpace

        monkeypatch.setattr(namenode._deferral, "allows_write_back", False)
        monkeypatch.setattr(namenode._deferral, "admit", refuse)
        await one.mkdir(PROGRAM, directory, b"made", 0o755)
        await one._writeback.until_flushed()
        with pytest.raises(NoSpace):
            await make(one, directory, b"file", b"x")

    with_mounts(1, run, completes=True)


def test_directories_are_removed_beside_one_whose_attributes_are_not_known() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one.mkdir(PROGRAM, ROOT, b"old", 0o755)
        await one.setxattr(PROGRAM, directory, b"user.a", b"1", 0)
        await one.rename(PROGRAM, ROOT, b"old", ROOT, b"new", 0)

    with_mounts(1, run, completes=True)


def test_a_file_is_cut_and_written_by_two_programs_at_once() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        ino = await make(one, directory, b"file", b"some bytes")
        opened = await one.open(PROGRAM, ino, os.O_WRONLY)

        async def write() -> None:
            await one.write(PROGRAM, opened.handle, 0, b"x", append=False)
            await one.flush(opened.handle, OWNER)

        for _ in range(10):
            await asyncio.gather(one.setattr(PROGRAM, ino, AttrUpdate(size=5), None), write())
            await one._writeback.until_flushed(ino)
        await one.release(opened.handle)
        assert await read(one, ino) == b"xome "

    with_mounts(1, run, completes=True)


def test_a_name_is_made_once_by_programs_of_which_one_waits_for_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operation_queue, "UNFLUSHED_MAX", 8)

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await until(lambda: not one._files._files)  # they are closed
        await one._writeback.until_flushed()
        monkeypatch.setattr(wire, "STEPS_MAX", 2)
        steps = one._writeback._steps
        while steps.has_capacity:
            await one.mkdir(PROGRAM, directory, b"%d" % len(steps), 0o755)
        first = asyncio.create_task(one.mkdir(PROGRAM, directory, b"lock", 0o755))
        while not steps.has_capacity:  # noqa: ASYNC110 - at the first moment at which there is some
            await asyncio.sleep(0)
        second = one.mkdir(PROGRAM, directory, b"lock", 0o755)
        made = await asyncio.gather(first, second, return_exceptions=True)
        assert sum(isinstance(one, Exists) for one in made) == 1
        await one._writeback.until_flushed(directory)

    with_mounts(1, run, completes=True)


def test_a_mount_whose_clock_is_hours_ahead_loses_nothing() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        writeback = one._writeback
        writeback._clock = CLOCK._replace(wall_ns=lambda: CLOCK.wall_ns() + 5 * 3600 * 10**9)
        ino = await make(one, await own_directory(one), b"file", b"")
        for data in (b"first", b"second"):
            opened = await one.open(PROGRAM, ino, os.O_WRONLY)
            await one.write(PROGRAM, opened.handle, 0, data, append=False)
            await one.flush(opened.handle, OWNER)
            await one.release(opened.handle)
        await writeback.until_flushed(ino)
        assert namenode.content(ino) == b"second"

    with_mounts(1, run, completes=True)


@pytest.mark.parametrize("is_reported", [True, False])
def test_what_was_done_to_a_removed_file_is_told_to_a_restarted_namenode(*, is_reported: bool) -> None:
    """`is_told`: the namenode has answered before it ends that the file is removed."""

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        hears = nullcontext() if is_reported else losing_answers(one)
        with hears:
            _, opened = await one.create(PROGRAM, directory, b"temporary", 0o644, os.O_RDWR | os.O_CREAT)
            await one.unlink(PROGRAM, directory, b"temporary")
            await until(lambda: namenode.engine.read(lambda txn: any(records.scan_state(txn, keys.ORPHANS))))
            if is_reported:
                await one._writeback.until_flushed()
            await one.write(PROGRAM, opened.handle, 0, b"x", append=False)
            await one.flush(opened.handle, OWNER)
            await one.release(opened.handle)
            kept = await make(one, directory, b"kept", b"kept")
        await namenode.restart()
        while namenode.sessions._waiting_for_old:  # noqa: ASYNC110 - files are freed from the first moment on
            await asyncio.sleep(0)
        await namenode.engine.transact(lambda txn: free_orphans(txn, 100, namenode.sessions))
        await one._writeback.until_flushed(kept)
        assert namenode.content(kept) == b"kept"

    with_mounts(1, run, completes=True)


def test_what_was_written_to_a_file_that_went_with_the_session_costs_nothing_else() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        _, opened = await one.create(PROGRAM, directory, b"temporary", 0o644, os.O_RDWR | os.O_CREAT)
        await one.unlink(PROGRAM, directory, b"temporary")
        await one._writeback.until_flushed()
        await one.write(PROGRAM, opened.handle, 0, b"x", append=False)
        await one.flush(opened.handle, OWNER)
        await one.release(opened.handle)
        kept = await make(one, directory, b"kept", b"kept")
        await namenode.cut(0)
        await namenode.give_up(0)
        await namenode.engine.transact(lambda txn: free_orphans(txn, 100, namenode.sessions))
        namenode.doors[0].is_open = True
        await one._writeback.until_flushed(kept)
        assert namenode.content(kept) == b"kept"

    with_mounts(1, run, completes=True)


def test_nothing_is_completed_from_the_moment_on_at_which_something_is_lost() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        assert one._session.at_once(wire.GetAttr(directory)) is not None
        one._session.force_reconnect()
        assert one._session.at_once(wire.GetAttr(directory)) is None

    with_mounts(1, run, completes=True)


def test_who_waits_for_a_namenode_that_is_away_is_told_so_in_time() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one.mkdir(PROGRAM, ROOT, b"other", 0o755)
        await one._writeback.until_flushed()
        opened = await one.opendir(PROGRAM, directory)
        one._options = one._options._replace(timeout_s=0.2)
        one._session.timeout_s = 0.2
        await make(one, directory, b"file", b"x")
        await namenode.cut(0)
        with pytest.raises(Unavailable):
            await one.fsyncdir(opened.handle)
        with pytest.raises(Unavailable):
            await one.rmdir(PROGRAM, ROOT, b"other")
        with pytest.raises(Unavailable):
            await one._session.call(wire.NoteAccess([(directory, 1)]))
        namenode.doors[0].is_open = True
        await one._writeback.until_flushed(directory)

    with_mounts(1, run, completes=True)


def test_all_directories_are_given_back_once_for_each_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Datanodes come back to a restarted namenode, too, and mounts hear of them."""

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        given_back = asked(one, wire.Release, monkeypatch)
        await make(one, directory, b"file", b"x")
        await namenode.restart()
        await until(lambda: one._writeback._directories._connections == 1 and one._session._socket is not None)
        for _ in range(3):
            one.nodes_changed([])
        await until(lambda: one._writeback._directories._is_settled)
        await own_again(one, directory)
        assert len([one for one in given_back if one.to is wire.Level.READ]) == 1

    with_mounts(1, run, completes=True)


def test_what_was_done_longer_ago_than_requests_are_remembered_is_not_done_again() -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        with losing_answers(one):
            ino = await make(one, directory, b"first", b"x")
            await until(lambda: namenode.engine.read(lambda txn: records.find_attr(txn, ino)) is not None)
            later = await make(one, directory, b"later", b"later")
            await namenode.cut(0)
            await namenode.give_up(0)
            await namenode.engine.transact(lambda txn: expire(txn, 1000, 1 << 62))
        namenode.doors[0].is_open = True
        await one._writeback.until_flushed(ino)
        await one._writeback.until_flushed(later)
        assert namenode.content(later) == b"later"

    with_mounts(1, run, completes=True)


def test_no_more_is_known_of_a_large_directory_than_there_is_room_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_writeback, "_NAMES_MAX", 3)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._KNOWN_MAX", 20)
    monkeypatch.setattr("dfslib.vfs.writeback.exclusive_leases._REFUSED_S", 0.0)
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", 0.0)

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await other.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        for number in range(50):
            await make(other, directory, b"%d" % number, b"")
        await one.lookup(PROGRAM, ROOT, b"d")
        await own_again(one, directory)
        for number in range(50):
            await one.lookup(PROGRAM, directory, b"%d" % number)
            assert one._writeback._keys.size <= 21

    with_mounts(2, run, completes=True)


@pytest.mark.parametrize("error", [NoSpace, InputOutput])
def test_what_was_closed_waits_for_a_namenode_that_cannot_write(error: type[DfsError]) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        refused = 0

        async def refuse(*_: object) -> None:
            nonlocal refused
            refused += 1
            raise error

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(namenode.engine, "transact", refuse)
            ino = await make(one, directory, b"file", b"kept")
            await until(lambda: refused > 1)
            assert one._session.at_once(wire.GetAttr(directory)) is None
        await one._writeback.until_flushed()  # a refusal that is on its way would be an fsync's answer
        await one._writeback.until_flushed(ino)
        assert namenode.content(ino) == b"kept"

    with_mounts(1, run, completes=True)


def test_the_end_of_a_mount_tells_what_was_lost() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        await one.mkdir(PROGRAM, directory, b"new", 0o755)
        await namenode.evict(0)
        await make(other, directory, b"new", b"theirs")
        namenode.doors[0].is_open = True
        assert await one._writeback.close(DEADLINE_S) == 2  # what it has made, and where

    with_mounts(2, run, completes=True)


def test_the_namenode_need_not_tell_of_what_the_kernel_forgot_while_it_was_the_mounts_own() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        ino = await make(one, directory, b"file", b"x")
        await one._writeback.until_flushed()
        one._leases.cache.forget()
        one._forgets.add(ino)
        await one._forgets.flush()
        assert session_of(namenode, "m0").leases.has(ino)
        await other.lookup(PROGRAM, directory, b"file")
        await one._forgets.flush()
        assert not session_of(namenode, "m0").leases.has(ino)

    with_mounts(2, run, completes=True)
