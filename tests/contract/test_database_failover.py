"""The database of a shared log is replaced by its standby."""

from __future__ import annotations

import asyncio
import itertools
import signal
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import redis

from dfslib.errors import InputOutput
from dfslib.namenode.replication.database import driver
from dfslib.namenode.replication.database import redis as redis_log
from dfslib.namenode.replication.database.backend import DatabaseUnavailable
from dfslib.namenode.replication.database.postgres import PostgresDatabase
from dfslib.namenode.replication.database.redis import RedisDatabase
from dfslib.tree.transactions.engine import DamagedMetadata
from tests.contract.databases import PostgresServer, RedisServer
from tests.contract.members import Member, keys, keys_of, put, until
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.database


async def commit_past_a_failover(member: Member, fail_over: Callable[[], None]) -> None:
    """What was acknowledged before is there afterwards, and the same namenode goes on."""
    engine = member.engine
    for key in keys(0, 20):
        await put(engine, key)
    await asyncio.to_thread(fail_over)
    await put(engine, b"20")
    assert member.failures == []


def test_a_synchronous_standby_of_postgres_has_all(tmp_path: Path) -> None:
    primary = PostgresServer(tmp_path / "primary")
    standby = PostgresServer(tmp_path / "standby", primary)
    primary.execute("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")

    def fail_over() -> None:
        primary.stop()
        standby.execute("SELECT pg_promote()")

    async def run() -> None:
        hosts = ",".join(urlsplit(server.url).netloc.rpartition("@")[2] for server in (primary, standby))
        async with Member(tmp_path / "a", PostgresDatabase(f"postgresql://postgres@{hosts}/postgres")) as member:
            await member.lead()
            await commit_past_a_failover(member, fail_over)

    try:
        asyncio.run(run())
    finally:
        for server in (primary, standby):
            server.stop()
            server.remove()


class ReplicatedRedis:
    def __init__(self, folder: Path) -> None:
        self.primary = RedisServer(folder / "primary", "--repl-diskless-sync-delay", "0", "--repl-timeout", "3600")
        self.replica = RedisServer(folder / "replica", "--replicaof", "127.0.0.1", str(self.primary.port))

    def pause_replica(self) -> None:
        """Once it has all that the primary has."""
        with redis.Redis.from_url(self.primary.url, socket_timeout=DEADLINE_S) as client:
            client.set("last", "")
            assert client.wait(1, 0) == 1
        with redis.Redis.from_url(self.replica.url) as client:
            client.ping()  # it writes its file before it answers
        self.replica.process.send_signal(signal.SIGSTOP)

    def waiting(self) -> int:
        """Clients that wait for the replica."""
        with redis.Redis.from_url(self.primary.url) as client:
            return int(client.info("clients")["blocked_clients"])

    def fail_over(self) -> None:
        """The replica answers at the primary's address."""
        self.close()
        self.primary.put_back(self.replica.copy())
        self.primary.start()

    def close(self) -> None:
        self.primary.stop()
        self.replica.stop()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[ReplicatedRedis]:
    with closing(ReplicatedRedis(tmp_path)) as made:
        yield made


def test_a_replica_of_redis_has_all(pair: ReplicatedRedis, tmp_path: Path) -> None:
    async def run() -> None:
        database = RedisDatabase(pair.primary.url)
        async with Member(tmp_path / "a", database) as member:
            await member.lead()
            await until(lambda: database._has_replicas and pair.replica.is_whole_replica())
            await commit_past_a_failover(member, pair.fail_over)

    asyncio.run(run())


async def commit(pair: ReplicatedRedis, folder: Path, names: list[bytes]) -> None:
    async with Member(folder, pair.primary.connect()) as leader:
        engine = await leader.lead()
        for key in names:
            await put(engine, key)


@pytest.mark.parametrize(("before", "call", "many"), [("state", 1, 1000), ("read", 1, 1000), ("read", 2, 5)])
def test_who_stands_by_takes_no_commit_that_the_replica_of_redis_lacks(
    pair: ReplicatedRedis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str, call: int, many: int
) -> None:
    """That commit comes just `before` that `call` of the database; with `many`, while it is far behind. Its leader
    is gone at the failover, and repeats nothing."""
    monkeypatch.setattr(driver, "_MANY", many)
    monkeypatch.setattr(redis_log, "_ANSWER_S", DEADLINE_S)
    database = RedisDatabase(pair.primary.url)
    ask, calls, is_committed = getattr(database, before), itertools.count(1), asyncio.Event()

    async def ask_behind_a_commit(*arguments: int) -> object:
        if next(calls) == call:
            await asyncio.to_thread(pair.pause_replica)
            await commit(pair, tmp_path / "a", [b"on the primary alone"])
            monkeypatch.setattr(redis_log, "_REPLICA_MS", int(DEADLINE_S * 1000))  # nobody gives the replica up now
            monkeypatch.setattr(redis_log, "_LAG_S", DEADLINE_S)
            is_committed.set()
        return await ask(*arguments)

    async def run() -> None:
        await until(pair.replica.is_whole_replica)
        await commit(pair, tmp_path / "a", keys(0, 20))
        monkeypatch.setattr(database, before, ask_behind_a_commit)
        async with Member(tmp_path / "b", database) as member:
            await until(lambda: is_committed.is_set() and (pair.waiting() or member.replica.number > 20))
            monkeypatch.setattr(redis_log, "_REPLICA_MS", 1000)  # there is none behind the failover
            await asyncio.to_thread(pair.fail_over)
            engine = await member.lead()
            assert keys_of(engine) == set(keys(0, 20))
            await put(engine, b"20")

    asyncio.run(run())


def test_a_seat_is_not_that_of_a_redis_which_has_just_been_replaced(
    pair: ReplicatedRedis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = RedisDatabase(pair.primary.url)
    look = database._look_for_replicas

    async def look_behind_a_failover() -> None:
        await asyncio.to_thread(pair.fail_over)
        await database.close()  # so that it connects to the new one, and sees no error
        await look()

    async def run() -> None:
        await until(pair.replica.is_whole_replica)
        await commit(pair, tmp_path / "a", keys(0, 20))
        await asyncio.to_thread(pair.pause_replica)
        await commit(pair, tmp_path / "a", [b"on the primary alone"])
        monkeypatch.setattr(database, "_look_for_replicas", look_behind_a_failover)
        state = await database.state()
        await database.close()
        assert state is not None
        assert state.number == 20

    asyncio.run(run())


class LaggingReplica:
    """A Redis that can fail over to its state at the time of `fall_behind`."""

    def __init__(self, folder: Path) -> None:
        self.server = RedisServer(folder / "database")

    def fall_behind(self) -> None:
        with redis.Redis.from_url(self.server.url) as client:
            self._state = client.hgetall("dfs:state")

    def fail_over(self) -> None:
        with redis.Redis.from_url(self.server.url) as client:
            kept = client.xrange("dfs:log", max=self._state[b"number"] + b"-0")
            with client.pipeline() as atomically:
                atomically.delete("dfs:log").hset("dfs:state", mapping=self._state)
                for name, fields in kept:
                    atomically.xadd("dfs:log", fields, id=name)
                atomically.execute()

    def close(self) -> None:
        self.server.stop()


@pytest.fixture
def lagging(tmp_path: Path) -> Iterator[LaggingReplica]:
    with closing(LaggingReplica(tmp_path)) as made:
        yield made


async def crash(member: Member) -> None:
    """Stop a leader without releasing its lease."""
    member.life.cancel()
    await asyncio.wait([member.life])


def test_a_standby_waits_for_the_leader_to_repeat_a_commit_that_a_failover_has_lost(lagging, tmp_path) -> None:
    async def run() -> None:
        database = lagging.server.connect()
        async with Member(tmp_path / "a", database) as leader:
            engine = await leader.lead()
            await put(engine, b"kept")
            async with Member(tmp_path / "b", lagging.server.connect()) as standby:
                append = database.append

                async def append_and_fail_over(*arguments):
                    database.append = append
                    lagging.fall_behind()
                    await append(*arguments)
                    await until(lambda: standby.replica.number == 2 and standby.log.is_newest)
                    lagging.fail_over()
                    await until(lambda: standby.life.done() or not standby.log.is_newest)
                    raise DatabaseUnavailable("the primary is gone")

                await until(lambda: standby.replica.number == 1)
                database.append = append_and_fail_over
                await put(engine, b"in flight")
                await put(engine, b"later")
                await until(lambda: standby.life.done() or standby.replica.number == 3)
                assert not standby.life.done()
                assert standby.replica.history == engine.history

    asyncio.run(run())


async def lose_with_the_leader(lagging, tmp_path, standby: Member, lost: list[bytes]) -> None:
    """Let the standby read commits, then lose them in a failover together with their leader."""
    async with Member(tmp_path / "a", lagging.server.connect()) as leader:
        await put(await leader.lead(), b"kept")
        await standby.__aenter__()
        lagging.fall_behind()
        for key in lost:
            await put(leader.engine, key)
        await until(lambda: standby.replica.number == 1 + len(lost))
        await crash(leader)
    lagging.fail_over()


def test_a_standby_that_takes_over_appends_the_lost_commit_again(lagging, tmp_path) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            standby = stack.push_async_exit(Member(tmp_path / "b", lagging.server.connect()))
            await lose_with_the_leader(lagging, tmp_path, standby, [b"lost"])
            await put(await standby.lead(), b"later")
            assert not standby.log.is_newest, "the datanodes may know of further lost commits"
        async with Member(tmp_path / "empty", lagging.server.connect()) as other:
            assert keys_of(await other.lead()) == {b"kept", b"lost", b"later"}

    asyncio.run(run())


def test_a_standby_does_not_hide_the_loss_of_an_acknowledged_commit(lagging, tmp_path) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            standby = stack.push_async_exit(Member(tmp_path / "b", lagging.server.connect()))
            await lose_with_the_leader(lagging, tmp_path, standby, [b"acknowledged", b"in flight"])
            with pytest.raises(InputOutput, match="ends with commit 1, but this namenode has commit 3"):
                await standby.lead()

    asyncio.run(run())


@pytest.mark.parametrize("others", [[b"other"], [b"other", b"another"]], ids=["one commit", "two commits"])
def test_a_standby_follows_a_leader_that_has_replaced_the_lost_commit(lagging, tmp_path, others) -> None:
    async def run() -> None:
        database, may_look = lagging.server.connect(), asyncio.Event()
        state = database.state

        async def state_after_the_others():
            if standby.replica.number == 2:
                await may_look.wait()
            return await state()

        database.state = state_after_the_others
        async with AsyncExitStack() as stack:
            standby = Member(tmp_path / "b", database)
            stack.push_async_exit(standby)
            await lose_with_the_leader(lagging, tmp_path, standby, [b"lost"])
            leader = await stack.enter_async_context(Member(tmp_path / "c", lagging.server.connect()))
            await leader.lead()
            for key in others:
                await put(leader.engine, key)
            may_look.set()
            with pytest.raises(DamagedMetadata):  # which restarts the process
                await standby.lead()
        assert len(list((tmp_path / "b").glob("damaged-*"))) == 1
        async with Member(tmp_path / "b", lagging.server.connect()) as restarted:
            assert keys_of(await restarted.lead()) == {b"kept", *others}

    asyncio.run(run())


def test_a_standby_outlives_a_failover_between_two_of_its_requests(lagging, tmp_path) -> None:
    async def run() -> None:
        async with Member(tmp_path / "a", lagging.server.connect()) as leader:
            await put(await leader.lead(), b"kept")
            lagging.fall_behind()
            await put(leader.engine, b"lost")
            await crash(leader)
        database = lagging.server.connect()
        read = database.read

        async def read_after_a_failover(*arguments):
            lagging.fail_over()
            return await read(*arguments)

        database.read = read_after_a_failover
        async with Member(tmp_path / "b", database) as standby:
            assert keys_of(await standby.lead()) == {b"kept"}

    asyncio.run(run())
