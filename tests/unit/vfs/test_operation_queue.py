"""What the namenode can tell operators of changes that a mount has completed itself."""

from __future__ import annotations

import asyncio
import os
from typing import Any, TypeVar

import pytest

from dfslib.errors import DfsError, InputOutput, NoSpace
from dfslib.model import ROOT
from dfslib.mount.vfs import VFS
from dfslib.namenode.sessions.session import Session
from dfslib.tree.transactions.engine import Undecided
from dfslib.vfs.writeback import operation_queue
from dfslib.wire import session as wire
from tests.deadline import DEADLINE_S, until
from tests.unit.vfs.in_process import InProcess
from tests.unit.vfs.test_read_leases import PROGRAM, with_mounts
from tests.unit.vfs.test_writeback import make, own_directory

T = TypeVar("T")


def asked(vfs: VFS, kind: type[T], monkeypatch: pytest.MonkeyPatch) -> list[T]:
    """What the mount asks the namenode for of this kind, from now on."""
    noted: list[T] = []
    ask = vfs._session.ask

    async def noting(operation: wire.Operation, *, patient: bool = False) -> wire.Result:
        if isinstance(operation, kind):
            noted.append(operation)
        return await ask(operation, patient=patient)

    monkeypatch.setattr(vfs._session, "ask", noting)
    return noted


def session_of(namenode: InProcess, name: str) -> Session:
    return next(one for one in namenode.sessions.all() if one.name == name)


def test_conflicts_are_counted_until_programs_have_been_notified(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        mine = await make(one, directory, b"new", b"mine")
        await namenode.evict(0)
        await other.mkdir(PROGRAM, directory, b"new", 0o755)
        namenode.doors[0].is_open = True
        with pytest.raises(InputOutput):
            await one.syncfs()
        await until(lambda: sum(one.lost for one in namenode.sessions.all()) == 2)  # the file, and its directory
        await namenode.restart()
        await until(lambda: session_of(namenode, "m0").lost == 2)
        for ino in (mine, directory):
            with pytest.raises(DfsError):
                await one._writeback.until_flushed(ino)
        await until(lambda: sum(one.lost for one in namenode.sessions.all()) == 0)

    with_mounts(2, run, completes=True)


def test_a_file_stays_if_its_copy_cannot_be_stored_anywhere(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operation_queue, "_UNEXPECTED_RETRIES", 0)

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await make(one, directory, b"old", b"only")
        await one._writeback.until_flushed()
        ask = one._session.ask

        async def fail_writes(operation: wire.Operation, *, patient: bool = False) -> wire.Result:
            if isinstance(operation, wire.Follow) and any(type(s.operation) is wire.Write for s in operation.steps):
                raise InputOutput("this does not pass")
            return await ask(operation, patient=patient)

        monkeypatch.setattr(one._session, "ask", fail_writes)
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        await make(one, directory, b"copy", b"only")
        await one.unlink(PROGRAM, directory, b"old")
        with pytest.raises(InputOutput):
            await one.syncfs()
        assert namenode.content((await one.lookup(PROGRAM, directory, b"old")).ino) == b"only"

    with_mounts(1, run, completes=True)


def test_those_who_wait_do_not_use_up_the_patience_with_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operation_queue, "_RETRY_FIRST_S", 2.0)

    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()

        async def fail(*_: object, **__: object) -> None:
            raise InputOutput("this passes")

        waiting = []
        with monkeypatch.context() as failing:
            failing.setattr(one._session, "ask", fail)
            ino = await make(one, directory, b"file", b"kept")
            for _ in range(200):
                waiting.append(asyncio.create_task(one._writeback.until_flushed(ino)))
                await asyncio.sleep(0)
        await asyncio.gather(*waiting)
        assert namenode.content(ino) == b"kept"

    with_mounts(1, run, completes=True)


@pytest.mark.parametrize("completes", [True, False])
def test_what_a_failing_disk_may_have_is_done_once(completes: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        ino = await make(one, await own_directory(one) if completes else ROOT, b"log", b"a")
        opened = await one.open(PROGRAM, ino, os.O_WRONLY | os.O_APPEND)
        await one._writeback.until_flushed()
        transact = namenode.engine.transact

        async def commit_and_fail(*arguments: Any) -> Any:
            result = await transact(*arguments)
            if namenode.content(ino) == b"a":
                return result
            monkeypatch.undo()
            raise Undecided

        monkeypatch.setattr(namenode.engine, "transact", commit_and_fail)
        await one.write(PROGRAM, opened.handle, 1, b"b", append=True)
        await one.fsync(opened.handle, data_only=False)
        assert namenode.content(ino) == b"ab"

    with_mounts(1, run, completes=completes)


def test_a_full_disk_is_told_and_what_was_done_before_waits_for_room(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()

        async def refuse(*_: object) -> None:
            raise NoSpace("the namenode's disk is full")

        with monkeypatch.context() as full:
            full.setattr(namenode.engine, "transact", refuse)
            ino = await make(one, directory, b"before", b"kept")
            await until(lambda: not one._writeback._steps.has_capacity)
            for change in (one.mkdir(PROGRAM, directory, b"new", 0o755), one._writeback.until_flushed(ino)):
                with pytest.raises(NoSpace):
                    await change
        await one._writeback.until_flushed(ino)
        assert namenode.content(ino) == b"kept"
        await one.mkdir(PROGRAM, directory, b"new", 0o755)

    with_mounts(1, run, completes=True)


def test_with_some_steps_the_mount_says_how_many_are_behind_them(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        for number in range(25):
            await one.mkdir(PROGRAM, directory, b"%d" % number, 0o755)
        monkeypatch.setattr(wire, "STEPS_MAX", 10)
        told = asked(one, wire.Follow, monkeypatch)
        await one._writeback.until_flushed()
        assert len(told) > 2
        for number, follow in enumerate(told):
            assert follow.untold == sum(len(later.steps) for later in told[number + 1 :])

    with_mounts(1, run, completes=True)


def test_nothing_is_remembered_of_flushed_operations(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(namenode: InProcess, one: VFS) -> None:
        directory = await own_directory(one)
        await one._writeback.until_flushed()
        monkeypatch.setattr(operation_queue, "_COLLECT_S", DEADLINE_S)
        for _ in range(3):
            await make(one, directory, b"tmp", b"text")
            await one.rename(PROGRAM, directory, b"tmp", directory, b"file", 0)
        await one._writeback.until_flushed()
        assert not one._writeback._steps._steps and not one._writeback._steps._bytes

    with_mounts(1, run, completes=True)
