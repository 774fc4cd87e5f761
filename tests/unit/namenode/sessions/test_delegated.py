"""What mounts tell that they have done themselves: by whom it is taken, and where it does not fit any more."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest

from dfslib.errors import AccessDenied, ConditionFailed, InvalidArgument, Stale
from dfslib.model import ROOT, FileType, InodeId, Rights, User
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.scope import Scope
from dfslib.namenode.sessions import leases
from dfslib.tree import content, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.deferred import find_deferred
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire import session as wire
from tests.interleaving import memory_engine, run
from tests.unit.namenode.sessions.test_table import requests_on, table

NOW_NS = 10**18


def names(txn: ReadTxn) -> set[bytes]:
    return {name for name, _ in records.scan_dentries(txn, ROOT)}


@pytest.mark.parametrize(
    "who",
    [
        Principal("t", scope=Scope.at((b"mine",)), user=User(1000, 1000, ())),
        Principal("t", user=User(1000, 1000, ())),
        Principal("t", rights=Rights.READ),
    ],
)
def test_token_with_uid_or_read_only_gets_no_write_back(who: Principal) -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        session.who = who
        change = requests_on(engine, sessions).change
        made = wire.Create(ROOT, b"made", FileType.FILE, 0o644, 0, 0)
        for operation in (wire.Acquire(ROOT), wire.Reserve(10), wire.Follow([wire.Step(made, NOW_NS, InodeId(1))])):
            with pytest.raises(AccessDenied):
                await change(session, 1, operation)
        assert engine.read(names) == set()
        assert engine.read(records.last_inode) == ROOT

    run(scenario())


def test_a_late_removal_leaves_what_others_have_put_there() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session, other = await sessions.begin("mount"), await sessions.begin("other")
        change = requests_on(engine, sessions).change
        first = await change(session, 1, wire.Create(ROOT, b"f", FileType.FILE, 0o644, 0, 0))
        await change(other, 1, wire.Unlink(ROOT, b"f"))
        await change(other, 2, wire.Create(ROOT, b"f", FileType.FILE, 0o644, 0, 0))
        assert isinstance(first, wire.Attributes)
        made = wire.Step(wire.Create(ROOT, b"g", FileType.FILE, 0o644, 0, 0), NOW_NS, InodeId(0))
        for operation in (wire.Unlink(ROOT, b"f"), wire.Rename(ROOT, b"f", ROOT, b"h")):
            with pytest.raises(Stale):
                await change(session, 2, wire.Follow([made, wire.Step(operation, NOW_NS, first.attr.ino)]))
        assert engine.read(names) == {b"f"}

    run(scenario())


def test_a_late_rename_replaces_nothing_that_others_have_made() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session, other = await sessions.begin("mount"), await sessions.begin("other")
        change = requests_on(engine, sessions).change
        mine = await change(session, 1, wire.Create(ROOT, b"new", FileType.FILE, 0o644, 0, 0))
        theirs = await change(other, 1, wire.Create(ROOT, b"f", FileType.FILE, 0o644, 0, 0))
        assert isinstance(mine, wire.Attributes)
        assert isinstance(theirs, wire.Attributes)
        renamed = wire.Step(wire.Rename(ROOT, b"new", ROOT, b"f"), NOW_NS, mine.attr.ino)
        with pytest.raises(Stale):
            await change(session, 2, wire.Follow([renamed]))
        assert engine.read(names) == {b"f", b"new"}

    run(scenario())


def test_late_bytes_are_not_laid_over_what_others_have_written() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        change = requests_on(engine, sessions).change
        made = await change(session, 1, wire.Create(ROOT, b"f", FileType.FILE, 0o644, 0, 0))
        assert isinstance(made, wire.Attributes)

        def write(data: bytes, version: int) -> wire.Follow:
            operation = wire.Write(made.attr.ino, [wire.Piece(0, data)], version=version)
            return wire.Follow([wire.Step(operation, NOW_NS, made.attr.ino)])

        await change(session, 2, write(b"theirs", made.attr.version))
        with pytest.raises(ConditionFailed):
            await change(session, 3, write(b"late", made.attr.version))
        for size in (0, wire.STEP_BYTES_MAX + 1):
            with pytest.raises(InvalidArgument):
                await change(session, 4, write(bytes(size), 0))
        extents = engine.read(lambda txn: content.read_extents(txn, made.attr.ino))
        assert [engine.read(partial(find_deferred, block=extent.block)) for extent in extents] == [b"theirs"]

    run(scenario())


def test_what_a_mount_is_still_to_tell_is_known_also_while_it_fails() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        change = requests_on(engine, sessions).change
        removal = wire.Step(wire.Unlink(ROOT, b"f"), NOW_NS, InodeId(9))
        with pytest.raises(Stale):
            await change(session, 1, wire.Follow([removal], untold=3))
        assert (session.unflushed, session.lost) == (4, 0)
        await change(session, 2, wire.Follow([], lost=5))
        assert (session.unflushed, session.lost) == (4, 5)
        sessions.leases.handle(session, wire.Release(wire.Level.READ, [wire.ALL_OF_THEM]))
        assert session.unflushed == 0

    run(scenario())


def test_a_directory_is_not_given_while_another_mount_has_not_forgotten_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "_DROP_S", 0.01)

    async def scenario() -> None:
        sessions = table(memory_engine())
        session, other = await sessions.begin("mount"), await sessions.begin("other")
        session.leases.may_read = True
        sessions.connected(other, cast(Any, SimpleNamespace(send=lambda _: None)))  # it says nothing
        other.leases.grant_entries(ROOT)
        assert not await sessions.leases.acquire(session.leases, ROOT)
        assert not await sessions.leases.acquire(session.leases, ROOT)
        other.detach()  # and what it had is dropped
        assert await sessions.leases.acquire(session.leases, ROOT)

    run(scenario())


def test_a_directory_of_long_links_is_given_in_what_fits_into_a_frame() -> None:
    def fill(txn: Txn) -> None:
        make_root(txn, 1)
        for number in range(1024):
            create(txn, ROOT, b"%0200d" % number, NewInode(type=FileType.SYMLINK, mode=0o777, target=b"t" * 4000), 1)

    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(fill)
        sessions = table(engine)
        session = await sessions.begin("mount")
        session.leases.may_read = True
        given = await requests_on(engine, sessions).change(session, 1, wire.Acquire(ROOT))
        assert isinstance(given, wire.Grant)
        assert given.attr is not None
        assert len(wire.encode(wire.Answer(1, given))) < wire.FRAME_MAX

    run(scenario())
