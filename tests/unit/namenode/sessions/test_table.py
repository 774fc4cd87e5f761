"""The table of sessions: what each mount is told of what others change."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest
from aiohttp import WSMessage, WSMsgType, web
from msgspec.structs import replace

from dfslib.errors import LockLost, NoSpace, Stale, Unavailable, WouldBlock
from dfslib.model import ROOT, BlockId, FileType, InodeId
from dfslib.namenode.access.entries import Entries
from dfslib.namenode.access.reclaim_tokens import ReclaimTokens
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.operations.service import Service
from dfslib.namenode.operations.steps import Steps
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.app import SessionRoutes
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.contexts import Contexts
from dfslib.namenode.sessions.quota_grants import QuotaGrants
from dfslib.namenode.sessions.reading import Reading
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.table import Sessions
from dfslib.namenode.sessions.writeback import WritebackRequests
from dfslib.namenode.sessions.writing import Writing
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.system import CHANCE, CLOCK, EXECUTOR
from dfslib.runtime.tasks import Tasks
from dfslib.security.keys import root_of
from dfslib.tree import keys, records
from dfslib.tree.create import NewInode, create, make_root
from dfslib.tree.transactions.engine import T, Txn, prefix_end
from dfslib.wire import session as wire
from dfslib.wire.messages import JoinRequest
from tests.deadline import DEADLINE_S
from tests.fixtures.blocks import block_context, block_writer
from tests.fixtures.memory_engine import MemoryEngine
from tests.interleaving import chance, memory_engine, run
from tests.model.namenode_parts import NO_CHANGES, NO_GATEWAYS
from tests.unit.namenode.no_limits import NO_LIMITS

FILE = NewInode(type=FileType.FILE, mode=0o644)
LOCK = wire.SetLock(InodeId(5), 1, 1, 0, 100)


class FakeSocket:
    """A WebSocket that takes all that is sent, and notes when it is closed."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.closed = asyncio.Event()
        self.reason = b""

    async def send_bytes(self, frame: bytes) -> None:
        self.frames.append(frame)

    async def close(self, *, code: int, message: bytes, drain: bool) -> bool:
        self.reason = message
        self.closed.set()
        return True


def table(engine: MemoryEngine, registry: Registry | None = None) -> Sessions:
    registry = Registry(1e9, 1e9) if registry is None else registry  # an empty one is false
    stamps = Stamps(CLOCK, 600, EXECUTOR)
    writer = block_writer(block_context(engine, registry, time.monotonic, replication=1, min_replicas=1))
    return Sessions(engine, writer, registry, 60, time.monotonic, stamps.now, CHANCE, EXECUTOR)


def test_a_mount_that_cannot_be_told_is_cut_off_and_the_others_are_told(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        sockets = [FakeSocket() for _ in range(3)]
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
            running = []
            for socket in sockets:
                session = await sessions.begin("mount")
                connection = Connection(socket)
                sessions.connected(session, connection)
                session.leases.grant_entries(ROOT)
                running.append(group.create_task(connection.run()))
            broken = sessions.all()[1]
            monkeypatch.setattr(broken, "others_changed", lambda *_: 1 / 0)
            await engine.transact(lambda txn: create(txn, ROOT, b"f", NewInode(type=FileType.FILE, mode=0o644), 1))
            await sockets[1].closed.wait()
            for session in sessions.all():
                if session.connection is not None:
                    session.connection.finish()
            await asyncio.wait(running)
        assert [len(socket.frames) for socket in sockets] == [1, 0, 1]
        assert [socket.reason for socket in sockets] == [b"", b"an invalidation failed", b""]

    run(scenario())
    assert "ZeroDivisionError" in caplog.text


def test_sessions_of_before_are_found_although_the_first_look_was_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """One that leads a group is not sure of it at every moment. Else files that mounts have open would be freed."""

    def refuse(_: object) -> None:
        raise Unavailable("another namenode may have taken over")

    async def scenario() -> None:
        engine = memory_engine()
        known = await table(engine).begin("mount")
        following = table(engine)
        with monkeypatch.context() as unsure, pytest.raises(Unavailable):
            unsure.setattr(engine, "read", refuse)
            following.load()
        assert ROOT in following, "perhaps open"
        assert following.resume(known.id).name == "mount"

    run(scenario())


def test_what_a_mount_says_once_more_since_its_connection_broke_is_counted_once() -> None:
    """Else a file that was removed would stay for as long as the mount."""

    async def scenario() -> None:
        engine = memory_engine()
        known = await table(engine).begin("mount")
        following = table(engine)
        session = following.resume(known.id)
        for _ in range(2):
            following.connected(session, Connection(FakeSocket()))
            assert ROOT in following, "perhaps open"
            following.opened(session, ROOT)
        following.reclaimed(session)
        assert ROOT in following
        following.closed(session, ROOT, 1)
        assert ROOT not in following

    run(scenario())


def test_a_session_that_ends_is_taken_up_by_nobody_though_its_end_is_still_on_its_way() -> None:
    """Else a mount that comes back in that moment goes on with a session of which the table knows nothing: nobody tells
    it of changes, and what it opens and locks stays so for good."""

    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        sessions.opened(session, ROOT)
        ending = asyncio.create_task(sessions.end(session))
        await asyncio.sleep(0)
        while not ending.done():
            with pytest.raises(Stale):
                sessions.resume(session.id)
            await asyncio.sleep(0)
        assert ROOT not in sessions
        assert sessions.all() == []
        assert engine.read(lambda txn: list(txn.scan(keys.SESSIONS, prefix_end(keys.SESSIONS)))) == []

    run(scenario())


def test_what_a_session_held_is_given_to_others_behind_what_it_asked_for() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        first, second = await sessions.begin("first"), await sessions.begin("second")
        await sessions.locks.acquire(first.id, 1, LOCK)
        waiting = asyncio.create_task(sessions.locks.acquire(second.id, 1, replace(LOCK, wait=True)))

        async def write() -> None:
            await engine.transact(lambda txn: create(txn, ROOT, b"f", FILE, 1))

        writing = asyncio.create_task(write())
        await asyncio.sleep(0)
        first.running[2] = writing
        await sessions.end(first)
        await waiting
        await asyncio.gather(writing, return_exceptions=True)
        seen = engine.read(lambda txn: records.get_dentry(txn, ROOT, b"f"))
        for _ in range(5):
            await engine.transact(lambda txn: None)
            assert engine.read(lambda txn: records.get_dentry(txn, ROOT, b"f")) == seen

    run(scenario())


def test_a_mount_that_goes_away_while_its_session_begins_leaves_nothing() -> None:
    async def scenario(random: Random) -> None:
        engine = MemoryEngine(EXECUTOR, random)
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        beginning = asyncio.create_task(sessions.begin("mount"))
        for _ in range(random.randrange(1, 8)):
            await asyncio.sleep(0)
        beginning.cancel()
        await asyncio.gather(beginning, return_exceptions=True)
        await sessions.run_once()
        known = engine.read(lambda txn: len(list(txn.scan(keys.SESSIONS, prefix_end(keys.SESSIONS)))))
        assert known == len(sessions.all())

    random = chance()
    for _ in range(50):
        run(scenario(random))


def test_blocks_that_were_granted_before_a_restart_and_are_given_up_are_looked_for() -> None:
    """They may come to datanodes that have reported already."""

    async def scenario() -> None:
        engine = memory_engine()
        before = table(engine)
        old = [(await before.begin(name)).id for name in ("one", "other")]
        registry = Registry(1e9, 1e9)
        sessions = table(engine, registry)
        new = await sessions.begin("new")
        join = JoinRequest("n", "", 1, 80, "http://n/", "", 1, 0, 1, 0)
        cases: list[tuple[Callable[[], None], bool]] = [
            (lambda: sessions.drop_block(new, BlockId(1), used=False), False),
            (lambda: sessions.drop_block(sessions.resume(old[0]), BlockId(1), used=True), False),
            (lambda: sessions.drop_block(sessions.resume(old[0]), BlockId(1), used=False), True),
        ]
        for give_up, is_looked_for in cases:
            node = registry.join(join, "http://n/", 0.0, 0)
            give_up()
            assert node.needs_report == is_looked_for
        node = registry.join(join, "http://n/", 0.0, 0)
        await sessions.end(new)
        assert not node.needs_report
        await sessions.end(sessions.resume(old[1]))
        assert node.needs_report

    run(scenario())


def test_a_lock_is_not_waited_for_where_that_was_taken_back_before_it_began() -> None:
    """Both frames may come at once, and the second one needs no task."""

    async def scenario() -> None:
        sessions = table(memory_engine())
        sessions.load()
        locks = sessions.locks
        await locks.acquire("one", 1, LOCK)
        waiting = asyncio.create_task(locks.acquire("two", 7, replace(LOCK, wait=True)))
        locks.cancel("two", 7)
        with pytest.raises(WouldBlock):
            await waiting
        again = asyncio.create_task(locks.acquire("two", 8, replace(LOCK, wait=True)))
        await asyncio.sleep(0)
        await locks.acquire("one", 2, replace(LOCK, kind=2))
        await again

    run(scenario())


def test_what_comes_on_a_connection_that_another_one_has_replaced_is_not_done() -> None:
    """A mount that has come back sends it again; done a second time it may close what was opened since."""

    class Frames(FakeSocket):
        def __init__(self, *operations: wire.Operation) -> None:
            super().__init__()
            self._frames = [wire.encode(wire.Request(seq, one)) for seq, one in enumerate(operations, 1)]
            self.after: Callable[[], None] = lambda: None

        async def receive(self) -> WSMessage:
            if not self._frames:
                return WSMessage(WSMsgType.CLOSED, None, None)
            frame = self._frames.pop(0)
            self.after()
            return WSMessage(WSMsgType.BINARY, frame, None)

    class NotingRequests:
        def __init__(self) -> None:
            self.done: list[wire.Operation] = []

        def blocking_directories(self, session: object, operation: wire.Operation) -> list[InodeId]:
            return []

        def look(self, session: object, operation: wire.Operation) -> wire.Result:
            self.done.append(operation)
            return wire.Done()

    async def scenario(replaced: bool) -> list[wire.Operation]:
        sessions, requests = table(memory_engine()), NotingRequests()
        session = await sessions.begin("mount")
        old = Frames(wire.Close(InodeId(5)), wire.Close(InodeId(6)))
        no_cluster = cast(Cluster, None)  # it is asked when a session begins
        routes = SessionRoutes(sessions, cast(Requests, requests), None, no_cluster, Tasks(), NO_LIMITS)
        connection = Connection(old)
        sessions.connected(session, connection)
        if replaced:
            old.after = lambda: sessions.connected(session, Connection(FakeSocket()))
        await routes._serve(session, cast(web.WebSocketResponse, old), connection)
        return requests.done

    assert run(scenario(False)) == [wire.Close(InodeId(5)), wire.Close(InodeId(6))]
    assert run(scenario(True)) == []


def requests_on(engine: MemoryEngine, sessions: Sessions) -> Requests:
    """Where there are no datanodes."""
    service = Service(engine, time.time_ns, Stamps(CLOCK, 600, EXECUTOR).now)
    asking, nobody = Contexts(sessions.locks), cast(Any, SimpleNamespace(shared=lambda *_: None))
    writing = Writing(service, asking, sessions, nobody, nobody, nobody, nobody)
    reading = Reading(service, Entries(engine, Steps(engine)), Steps(engine), nobody)
    room = cast(Any, SimpleNamespace(check_space=lambda *_: None))
    deferral = Deferral(engine, room, nobody, lambda: BlockId(1 << 40))
    writeback = WritebackRequests(engine, service, sessions, asking, deferral, writing, ReclaimTokens(root_of(b"")))
    quotas = QuotaGrants(engine, service, Room(engine, sessions, time.time_ns))
    return Requests(
        service,
        sessions,
        asking,
        reading,
        writing,
        ReclaimTokens(root_of(b"")),
        writeback,
        quotas,
        NO_GATEWAYS,
        NO_CHANGES,
    )


def test_nothing_is_done_for_a_session_behind_its_end() -> None:
    """Its locks are somebody else's then. What it had asked for before is done, or is not."""

    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        change = requests_on(engine, sessions).change
        await change(session, 1, wire.Create(ROOT, b"before", FileType.FILE, 0o644, 0, 0))
        await sessions.end(session)
        with pytest.raises(Stale):
            await change(session, 2, wire.Create(ROOT, b"behind", FileType.FILE, 0o644, 0, 0))
        with pytest.raises(Stale):
            await change(session, 1, wire.Create(ROOT, b"before", FileType.FILE, 0o644, 0, 0))
        assert engine.read(lambda txn: records.get_dentry(txn, ROOT, b"behind")) is None

    run(scenario())


def test_what_was_written_under_a_lost_lock_is_refused_in_its_transaction() -> None:
    async def scenario() -> None:
        engine = memory_engine()
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        first, second = await sessions.begin("first"), await sessions.begin("second")
        change = requests_on(engine, sessions).change
        made = await change(first, 1, wire.Create(ROOT, b"f", FileType.FILE, 0o644, 0, 0))
        other = await change(first, 2, wire.Create(ROOT, b"g", FileType.FILE, 0o644, 0, 0))
        assert isinstance(made, wire.Attributes)
        assert isinstance(other, wire.Attributes)
        ino = made.attr.ino
        old = await sessions.locks.acquire(first.id, 3, replace(LOCK, ino=ino))
        await change(first, 4, wire.SetAttr(ino, size=4, generation=old))
        await sessions.end(first)
        await sessions.locks.acquire(second.id, 1, replace(LOCK, ino=ino))
        again = await sessions.begin("first")
        for seq, operation in enumerate(
            (
                change(again, 1, wire.SetAttr(ino, size=8, generation=old)),
                change(again, 2, wire.Punch(ino, 0, 4, old)),
                change(again, 3, wire.CopyRange(other.attr.ino, 0, ino, 0, 4, old)),
            )
        ):
            with pytest.raises(LockLost):
                await operation
            assert engine.read(lambda txn: records.get_attr(txn, ino)).size == 4, seq
        await change(again, 4, wire.CopyRange(ino, 0, other.attr.ino, 0, 4, 0))
        await change(again, 5, wire.SetAttr(ino, size=2))  # it says nothing of a lock

    run(scenario())


def test_a_session_whose_end_fails_holds_what_it_has_until_it_succeeds() -> None:
    """Else it could be taken up again after a restart, and with it locks that others have had since."""

    class Failing(MemoryEngine):
        failures = 0

        async def transact(self, fn: Callable[[Txn], T], by: object = None) -> T:
            if self.failures:
                self.failures -= 1
                raise NoSpace
            return await super().transact(fn, by)

    async def scenario() -> None:
        engine = Failing(EXECUTOR, chance())
        await engine.transact(lambda txn: make_root(txn, 1))
        sessions = table(engine)
        session = await sessions.begin("mount")
        sessions.opened(session, ROOT)
        await sessions.locks.acquire(session.id, 1, LOCK)
        engine.failures = 2
        with pytest.raises(NoSpace):
            await sessions.end(session)
        with pytest.raises(NoSpace):
            await sessions.run_once()
        assert ROOT in sessions
        with pytest.raises(Stale):
            sessions.resume(session.id)
        with pytest.raises(WouldBlock):
            await sessions.locks.acquire("other", 1, LOCK)
        await sessions.run_once()
        assert ROOT not in sessions
        assert await sessions.locks.acquire("other", 1, LOCK)

    run(scenario())
