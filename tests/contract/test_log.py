"""The contract of the log port (namenode/replication/log/port.py), on local segments, Raft, Redis and PostgreSQL.

The stores are lists of commits in memory, so everything that a store has after a restart has come from the log.
"""

from __future__ import annotations

import asyncio
import functools
import hashlib
import os
import sys
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from dfslib.errors import Unavailable
from dfslib.namenode.replication.database import driver as database_driver
from dfslib.namenode.replication.log import segments
from dfslib.namenode.replication.log.encoding import decode_writes, encode_writes
from dfslib.namenode.replication.log.local import LocalLog, read_log
from dfslib.namenode.replication.log.port import Commit, Deposed, Record
from dfslib.namenode.replication.log.shared import SharedCommitLog
from dfslib.namenode.replication.raft import driver as raft_driver
from dfslib.namenode.replication.raft.log import begin, is_begun
from dfslib.namenode.store.environment import own_folder
from dfslib.runtime.system import CHANCE, CLOCK, DISK, EXECUTOR
from dfslib.tree.transactions.hash_chain import LINEAGE, decode_lineage
from dfslib.tree.transactions.history import History, Lineage
from tests.contract.databases import PostgresServer, RedisServer
from tests.deadline import DEADLINE_S, until
from tests.unit.namenode.group.raft.memory_replica import MemoryReplica
from tests.unit.namenode.group.raft.test_driver import Member as RaftMember
from tests.unit.namenode.group.raft.test_driver import leader_of

KEY = b"value"


class Store(MemoryReplica):
    durable = 0

    @property
    def values(self):
        return [decode_writes(commit.data)[KEY] for commit in self.commits]

    @property
    def history(self):
        last = decode_lineage(decode_writes(self.commits[-1].data)[LINEAGE]) if self.commits else None
        return History(last or Lineage(b"", 0, b"", b"", 0), ())


class Writer:
    """Uses a `CommitLog` as the commit thread does."""

    def __init__(self, log, store):
        self.log = log
        self.store = store

    async def append(self, *values):
        for value in values:
            await asyncio.to_thread(self._append, value)

    def _append(self, value):
        before = self.store.history.head
        chain = hashlib.blake2b(before.chain + value, digest_size=len(before.chain) or 16).digest()
        head = Lineage(bytes(16), before.number + 1, chain, bytes(16), 0)
        record = Record(head, before.chain, encode_writes({KEY: value, LINEAGE: msgspec.msgpack.encode(head)}))
        assert self.log.reserve(record, lambda: b"header")
        self.log.append(record, lambda: None)
        self.store.commits.append(Commit(head.number, record.data))


class Local:
    def __init__(self, folder):
        self._folder = folder
        self._log = None
        self.stores = [Store()]

    async def start(self):
        self._lock = own_folder(self._folder)
        self._log = LocalLog(self._folder, DISK, CHANCE)
        await self.stores[0].apply([Commit(one.head.number, one.data) for one in self._log.open().records()])
        return Writer(self._log, self.stores[0])

    async def stop(self):
        if self._log is not None:
            self._log.close()
            os.close(self._lock)
            self._log = None

    async def second_writer(self):
        return await Local(self._folder).start()

    async def first_kept(self):
        return next(read_log(self._folder).records()).head.number


class Group:
    """Members with a `SharedLog` (`log`), its task (`running`) and a store (`replica`)."""

    @property
    def stores(self):
        return [member.replica for member in self.members]

    async def next_writer(self):
        self.leader = await leader_of(self.followers)
        self.followers = [member for member in self.followers if member is not self.leader]
        return Writer(SharedCommitLog(self.leader.log, EXECUTOR), self.leader.replica)

    async def second_writer(self):
        self.silence_leader()
        return await self.next_writer()


class Raft(Group):
    def __init__(self, folder):
        self.members = [RaftMember(folder, id) for id in (1, 2, 3)]
        for member in self.members:
            member.replica = Store()

    async def start(self):
        for member in self.members:
            await member.listen()
        for member in self.members:
            if not is_begun(member.folder):
                begin(member.folder, member.peer.folder, [one.peer for one in self.members], DISK)
            member.start()
        self.followers = self.members
        return await self.next_writer()

    async def stop(self):
        for member in self.members:
            await member.close()

    def silence_leader(self):
        self.leader.log._connections.send = lambda *_, **__: None

    async def first_kept(self):
        return self.leader.log._core.log.base.number + 1


class Database(Group):
    def __init__(self, folder, server):
        self._server = server
        self.members = [SimpleNamespace(folder=folder / name, replica=Store()) for name in "ab"]

    async def start(self):
        for member in self.members:
            member.folder.mkdir(exist_ok=True)
            member.database, url = self._server.connect(), f"http://{member.folder.name}"
            member.log = database_driver.DatabaseLog(
                member.database, member.replica, member.folder, url, CLOCK, CHANCE, DISK
            )
            member.running = asyncio.create_task(member.log.run())
        self.followers = self.members
        return await self.next_writer()

    async def stop(self):
        for member in (*self.followers, *self.members):
            await member.log.resign()
            member.running.cancel()
            await asyncio.gather(member.running, return_exceptions=True)

    def silence_leader(self):
        self.leader.database.beat = lambda *_: asyncio.Event().wait()

    async def first_kept(self):
        return (await self.leader.database.read(0, sys.maxsize))[0].number


SHARED = [
    pytest.param("raft", marks=pytest.mark.slow),
    *(pytest.param(name, marks=pytest.mark.database) for name in ("redis", "postgres")),
]
shared_only = pytest.mark.parametrize("backend", SHARED, indirect=True)
every_backend = pytest.mark.parametrize("backend", ["local", *SHARED], indirect=True)


@pytest.fixture
def backend(request, tmp_path):
    if request.param in ("local", "raft"):
        yield {"local": Local, "raft": Raft}[request.param](tmp_path)
        return
    server = {"redis": RedisServer, "postgres": PostgresServer}[request.param](tmp_path / "database")
    yield Database(tmp_path, server)
    server.stop()
    server.remove()


def running(test):
    @functools.wraps(test)
    def run(backend, **others):
        async def bounded():
            try:
                async with asyncio.timeout(DEADLINE_S):
                    await test(backend, **others)
            finally:
                await backend.stop()

        asyncio.run(bounded())

    return run


async def restart(backend, stores_at=0):
    """Restart every member with a store that has lost the commits after `stores_at`. Return the new writer."""
    await backend.stop()
    for store in backend.stores:
        del store.commits[stores_at:]
    return await backend.start()


def numbered(count):
    return [b"%d" % number for number in range(count)]


@every_backend
@running
async def test_records_come_back_in_order_and_the_log_continues_after_them(backend):
    values = numbered(40)
    await (await backend.start()).append(*values[:20])
    await (await restart(backend)).append(*values[20:])
    assert (await restart(backend)).store.values == values


@every_backend
@running
async def test_a_store_gets_the_records_after_its_own_last_one(backend):
    values = numbered(20)
    await (await backend.start()).append(*values)
    for index in (20, 19, 1):
        assert (await restart(backend, stores_at=index)).store.values == values


@every_backend
@running
async def test_trimming_drops_old_records_and_no_later_one(backend, monkeypatch):
    monkeypatch.setattr(segments, "_SEGMENT_BYTES", 1000)
    monkeypatch.setattr(raft_driver, "KEPT_BYTES", 1000)
    monkeypatch.setattr(database_driver, "_CHECKPOINT_COMMITS", 40)
    monkeypatch.setattr(database_driver, "_KEPT", 10)
    values = numbered(40)
    writer = await backend.start()
    await writer.append(*values)
    await until(lambda: all(store.number == 40 for store in backend.stores))
    for store in backend.stores:
        store.durable = 30
    writer.log.trim(30)
    while (first := await backend.first_kept()) == 1:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    assert first <= 31
    writer = await restart(backend, stores_at=30)
    await writer.append(b"more")
    assert writer.store.values == [*values, b"more"]


@every_backend
@running
async def test_only_one_of_two_writers_can_append(backend):
    writer = await backend.start()
    await writer.append(b"first")
    if writer.log.is_shared:  # the others replace a leader that has fallen silent, although it still runs
        old, writer = writer, await backend.second_writer()
        with pytest.raises(Deposed):
            await old.append(b"fenced")
    else:
        with pytest.raises(Unavailable):
            await backend.second_writer()
    await writer.append(b"second")
    assert (await restart(backend)).store.values == [b"first", b"second"]


@every_backend
@running
async def test_a_record_may_be_larger_than_a_segment_and_a_message(backend):
    values = [b"", Random(1).randbytes(9 << 20), b"small"]
    await (await backend.start()).append(*values)
    is_same = (await restart(backend)).store.values == values  # pytest would take minutes to show a difference
    assert is_same


@shared_only
@running
async def test_followers_get_every_record_and_know_the_leader(backend):
    values = numbered(20)
    await (await backend.start()).append(*values)
    await until(lambda: all(store.values == values for store in backend.stores))
    await until(lambda: backend.leader.log.may_answer)
    await until(lambda: {one.log.leader_url for one in backend.members} == {backend.leader.log.leader_url})
    assert not any(one.log.may_answer for one in backend.followers)


@shared_only
@running
async def test_a_leader_that_resigns_appends_nothing_and_its_successor_has_everything(backend):
    first = await backend.start()
    await first.append(b"a")
    await backend.leader.log.resign()
    with pytest.raises(Deposed):
        await first.append(b"late")
    with pytest.raises(Deposed):
        await backend.leader.running
    second = await backend.next_writer()
    await second.append(b"b")
    assert second.store.values == [b"a", b"b"]
