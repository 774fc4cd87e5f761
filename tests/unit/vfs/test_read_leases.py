"""A file that the namenode has told of is opened without asking, and never as it was before what others have closed."""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from dfslib.errors import NotFound, Stale
from dfslib.model import ROOT, InodeId
from dfslib.mount.vfs import VFS
from dfslib.namenode.blocks.moving import MOVING
from dfslib.namenode.operations.recalls import Change, Held
from dfslib.namenode.sessions import lease_table
from dfslib.tree import records
from dfslib.tree.transactions.engine import Txn
from dfslib.vfs.filesystem import Caller, Handle
from dfslib.wire.leases import LEASE_S
from tests.cluster.harness.vfs_and_directory import OWNER, Silent
from tests.deadline import DEADLINE_S
from tests.unit.vfs.in_process import InProcess

PROGRAM = Caller(0, 0, 7)


def with_two_mounts(test: Callable[[InProcess, VFS, VFS], Awaitable[None]]) -> None:
    with_mounts(2, test)


def with_mounts(count: int, test: Callable[..., Awaitable[None]], *, completes: bool = False) -> None:
    async def run() -> None:
        namenode = InProcess(random.Random(1))
        await namenode.start(count, completes=completes)
        try:
            for vfs in namenode.mounts:
                vfs.attach(Silent())
            async with asyncio.timeout(DEADLINE_S):
                await test(namenode, *namenode.mounts)
        finally:
            await namenode.close()

    asyncio.run(run())


async def write(vfs: VFS, name: bytes, data: bytes) -> InodeId:
    """Made, or written anew, and closed."""
    attr, opened = await vfs.create(PROGRAM, ROOT, name, 0o644, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    await vfs.write(PROGRAM, opened.handle, 0, data, append=False)
    await vfs.flush(opened.handle, OWNER)
    await vfs.release(opened.handle)
    return attr.ino


async def read(vfs: VFS, ino: InodeId) -> bytes:
    opened = await vfs.open(PROGRAM, ino, os.O_RDONLY)
    data = b"".join(bytes(part) for part in await vfs.read(opened.handle, 0, 100))
    await vfs.release(opened.handle)
    return data


async def find(vfs: VFS, ino: InodeId) -> Handle:
    """Opened without asking. On a busy machine the leave may be over before that."""
    while (opened := vfs.find_open(PROGRAM, ino, os.O_RDONLY)) is None:
        await read(vfs, ino)
    return opened.handle


@contextmanager
def deaf(vfs: VFS) -> Iterator[None]:
    """The mount hears what comes only afterwards: an answer that never came would be waited for at its end."""
    unheard: list[Any] = []
    vfs._session._take = unheard.append  # type: ignore[method-assign, assignment]
    yield
    del vfs._session._take
    for message in unheard:
        vfs._session._take(message)


def counted(vfs: VFS) -> Counter[str]:
    """What the mount asks the namenode from here on, by kind."""
    asked: Counter[str] = Counter()
    begin: Any = vfs._session._new

    def new(operation: Any, **named: Any) -> Any:
        asked[type(operation).__name__] += 1
        return begin(operation, **named)

    vfs._session._new = new  # type: ignore[method-assign]
    return asked


def test_what_another_mount_has_closed_is_seen_by_the_next_open() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"0")
        await other.lookup(PROGRAM, ROOT, b"f")
        assert await read(other, ino) == b"0"
        await other.release(await find(other, ino))
        for number in range(1, 20):
            await write(one, b"f", b"%d" % number)
            assert await read(other, ino) == b"%d" % number

    with_two_mounts(run)


def test_who_opens_a_removed_file_in_a_working_directory_that_was_moved_is_refused_once() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await one.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        ino = (await one.mknod(PROGRAM, directory, b"f", 0o644, 0)).ino
        await other.lookup(PROGRAM, ROOT, b"d")
        await other.lookup(PROGRAM, directory, b"f")
        await one.rename(PROGRAM, ROOT, b"d", ROOT, b"moved", 0)
        await one.unlink(PROGRAM, directory, b"f")
        with pytest.raises(Stale):
            await other.open(PROGRAM, ino, os.O_RDONLY)
        with pytest.raises(NotFound):
            await other.lookup(PROGRAM, directory, b"f")

    with_two_mounts(run)


def test_a_file_is_not_opened_by_a_name_that_leads_elsewhere() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"old")
        await write(one, b"new", b"new")
        await other.lookup(PROGRAM, ROOT, b"f")
        await read(other, ino)
        await other.release(await find(other, ino))
        await one.rename(PROGRAM, ROOT, b"new", ROOT, b"f", 0)
        assert other.find_open(PROGRAM, ino, os.O_RDONLY) is None

    with_two_mounts(run)


def test_what_is_open_without_the_namenodes_knowing_stays_when_its_name_goes() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        for remover, name in ((one, b"f"), (other, b"g")):
            ino = await write(one, name, b"kept")
            await other.lookup(PROGRAM, ROOT, name)
            await read(other, ino)
            while ino in namenode.sessions:  # noqa: ASYNC110 - from the first open
                await asyncio.sleep(0.01)
            handle = await find(other, ino)
            await remover.unlink(PROGRAM, ROOT, name)
            assert ino in namenode.sessions
            await other.release(handle)

    with_two_mounts(run)


def test_a_mount_that_hears_nothing_is_waited_for_until_it_may_not_rely_on_anything() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"old")
        await other.lookup(PROGRAM, ROOT, b"f")
        await read(other, ino)
        with deaf(other):
            loop = asyncio.get_running_loop()
            begun_s = loop.time()
            writing = asyncio.create_task(write(one, b"f", b"new"))
            while not writing.done():
                opened = other.find_open(PROGRAM, ino, os.O_RDONLY)
                await asyncio.sleep(0.01)
            assert opened is None
            assert loop.time() - begun_s < 2 * LEASE_S + DEADLINE_S / 4, "once, and not for each step"

    with_two_mounts(run)


async def attempt(namenode: InProcess, ino: InodeId, change: Change, *, silent: bool = False) -> Held | None:
    """To change the file. Who is in the way. `silent`: no mount has asked for anything lately."""

    def write(txn: Txn) -> None:
        for session in namenode.sessions.all():
            session.leases.renewed_s -= 2 * LEASE_S * silent
        records.put_attr(txn, records.get_attr(txn, ino))
        namenode.sessions.leases.require_free(txn, change)

    try:
        await namenode.engine.transact(write, MOVING)  # of which mounts are not told
    except Held as held:
        return held
    return None


def test_who_asks_while_a_change_is_under_way_that_did_not_wait_for_it_gets_no_leave_for_that() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"old")
        await other.lookup(PROGRAM, ROOT, b"f")
        await other.release(await find(other, ino))
        change = Change(None)
        assert await attempt(namenode, ino, change, silent=True) is None
        await other.listxattr(PROGRAM, ROOT)
        assert other._session.has_lease
        assert other.find_open(PROGRAM, ino, os.O_RDONLY) is None
        namenode.sessions.leases.over(change)

    with_two_mounts(run)


def test_of_several_mounts_that_change_a_file_one_always_can() -> None:
    async def run(namenode: InProcess, *mounts: VFS) -> None:
        ino = await write(mounts[0], b"f", b"")
        for vfs in mounts:
            await vfs.lookup(PROGRAM, ROOT, b"f")
            await vfs.release(await find(vfs, ino))
        sessions, leases = namenode.sessions.all(), namenode.sessions.leases
        first, second = Change(sessions[0]), Change(sessions[1])
        held = await attempt(namenode, ino, first)
        assert held is not None
        assert held.holders.keys() == {sessions[1].id, sessions[2].id}
        await leases.recall(held, first)
        held = await attempt(namenode, ino, second)
        assert held is not None
        assert held.holders.keys() == {sessions[0].id}
        assert await attempt(namenode, ino, first) is None
        leases.over(first)
        leases.over(second)

    with_mounts(3, run)


def test_what_is_open_below_a_directory_stays_when_the_mount_has_forgotten_its_name() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        directory = (await one.mkdir(PROGRAM, ROOT, b"d", 0o755)).ino
        attr, opened = await one.create(PROGRAM, directory, b"f", 0o644, os.O_WRONLY)
        await one.release(opened.handle)
        await other.lookup(PROGRAM, ROOT, b"d")
        await other.lookup(PROGRAM, directory, b"f")
        await read(other, attr.ino)
        while attr.ino in namenode.sessions:  # noqa: ASYNC110 - from the first opens
            await asyncio.sleep(0.01)
        handle = await find(other, attr.ino)
        other._leases.cache.forget()
        await one.rename(PROGRAM, ROOT, b"d", ROOT, b"gone", 0)
        assert attr.ino in namenode.sessions
        await other.release(handle)

    with_two_mounts(run)


def test_what_a_mount_had_opened_when_it_was_cut_off_stays_until_it_can_say_so() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"kept")
        await other.lookup(PROGRAM, ROOT, b"f")
        await read(other, ino)
        while ino in namenode.sessions:  # noqa: ASYNC110 - from the first opens
            await asyncio.sleep(0.01)
        handle = await find(other, ino)
        await namenode.cut(1)
        await one.unlink(PROGRAM, ROOT, b"f")
        assert ino in namenode.sessions
        namenode.doors[1].is_open = True
        assert b"".join(bytes(part) for part in await other.read(handle, 0, 100)) == b"kept"
        await other.release(handle)

    with_two_mounts(run)


def test_what_a_mount_had_opened_when_it_hung_stays_until_it_can_say_so() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"kept")
        await other.lookup(PROGRAM, ROOT, b"f")
        await read(other, ino)
        while ino in namenode.sessions:  # noqa: ASYNC110 - from the first opens
            await asyncio.sleep(0.01)
        handle = await find(other, ino)
        other._files.unreported.report = lambda inodes=(): asyncio.sleep(0)  # type: ignore[method-assign]
        with deaf(other):
            await one.unlink(PROGRAM, ROOT, b"f")
            assert ino in namenode.sessions
        await other.release(handle)

    with_two_mounts(run)


def test_a_machine_that_slept_has_no_leave() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"")
        await other.lookup(PROGRAM, ROOT, b"f")
        await other.release(await find(other, ino))
        other._session._since_boot_s = lambda: time.monotonic() + LEASE_S
        assert other.find_open(PROGRAM, ino, os.O_RDONLY) is None

    with_two_mounts(run)


@pytest.fixture
def long_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    """For who counts questions: on a busy machine a second is over at any moment."""
    monkeypatch.setattr("dfslib.namenode.sessions.app.LEASE_S", DEADLINE_S)
    monkeypatch.setattr("dfslib.namenode.sessions.lease_table.LEASE_WAIT_S", DEADLINE_S)


@pytest.mark.usefixtures("long_leave")
def test_a_cold_small_file_is_one_question_and_the_rest_needs_no_task() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        ino = await write(one, b"f", b"old")
        await other.lookup(PROGRAM, ROOT, b"f")
        assert (opened := other.find_open(PROGRAM, ino, os.O_RDONLY)) is not None
        assert other.try_flush(opened.handle, OWNER)
        assert other.begin_release(opened.handle)
        await write(one, b"f", b"new")
        assert await read(other, ino) == b"new"

    with_two_mounts(run)


@pytest.mark.usefixtures("long_leave")
def test_a_known_directory_is_listed_without_a_task() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        await write(one, b"f", b"")
        assert other.find_directory(PROGRAM, ROOT) is None
        await listing(other)
        assert (opened := other.find_directory(PROGRAM, ROOT)) is not None
        assert [entry.name for entry in other.find_entries(opened.handle, 0) or ()] == [b".", b"..", b"f"]

    with_two_mounts(run)


def test_cold_files_of_a_directory_are_told_together() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        files = [await write(one, b"f%03d" % number, b"%d" % number) for number in range(100)]
        asked = counted(other)
        for number, ino in enumerate(files):
            if other.find_name(PROGRAM, ROOT, b"f%03d" % number) is None:
                await other.lookup(PROGRAM, ROOT, b"f%03d" % number)
            assert await read(other, ino) == b"%d" % number
        assert asked["Lookup"] + asked["Open"] + asked["ReadDirectory"] < 40, asked
        assert not asked["ReadDeferred"]

    with_two_mounts(run)


def test_a_tree_in_memory_is_walked_without_a_question_until_others_change_it() -> None:
    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        for number in range(100):
            await write(one, b"f%03d" % number, b"")
        asked = counted(other)
        names = await listing(other)
        assert len(names) == 100
        assert asked == {"ReadDirectory": 2, "GetAttr": 1}, "one for each page"
        asked.clear()
        while not other.is_missing(PROGRAM, ROOT, b"g"):  # on a busy machine the leave may be over before that
            await other.listxattr(PROGRAM, ROOT)
        assert await listing(other) == names
        assert all(other.find_name(PROGRAM, ROOT, name) is not None for name in names)
        assert asked.keys() <= {"ListXattrs"}, asked
        await write(one, b"g", b"")
        assert not other.is_missing(PROGRAM, ROOT, b"g")
        assert await listing(other) == [*names, b"g"]
        await other.unlink(PROGRAM, ROOT, b"f000")
        assert other.find_name(PROGRAM, ROOT, b"f000") is None
        assert await listing(other) == [*names[1:], b"g"]

    with_two_mounts(run)


def test_a_contended_name_is_recalled_again_after_an_exclusive_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    """The mount caches a listing under that lease without a request, which would have told it about the contention."""
    monkeypatch.setattr(lease_table, "_COOLDOWN_S", DEADLINE_S)

    async def run(namenode: InProcess, one: VFS, other: VFS) -> None:
        other._session.writeback = other._files.writeback = None
        await other.mknod(PROGRAM, ROOT, b"lock", 0o644, 0)
        assert await listing(one) == [b"lock"]
        await other.unlink(PROGRAM, ROOT, b"lock")
        while not one._writeback._keys.has_names(ROOT):
            await write(one, b"own", b"")
            await one.unlink(PROGRAM, ROOT, b"own")
        assert await listing(one) == []
        with pytest.raises(NotFound):
            await other.lookup(PROGRAM, ROOT, b"lock")
        while not one.is_missing(PROGRAM, ROOT, b"lock"):  # on a busy machine the lease may have expired
            await one.listxattr(PROGRAM, ROOT)
        with deaf(one):
            await other.mknod(PROGRAM, ROOT, b"lock", 0o644, 0)
            is_missing = one.is_missing(PROGRAM, ROOT, b"lock")
        assert not is_missing

    with_mounts(2, run, completes=True)


async def listing(vfs: VFS) -> list[bytes]:
    opened = await vfs.opendir(PROGRAM, ROOT)
    found: list[bytes] = []
    cookie = 0
    while entries := await vfs.readdir(PROGRAM, opened.handle, cookie):
        found += [entry.name for entry in entries if entry.name not in (b".", b"..")]
        cookie = entries[-1].cookie
    vfs.releasedir(opened.handle)
    return found
