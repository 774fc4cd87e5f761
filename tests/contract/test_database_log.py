"""Namenodes that share a log in a database: a real one, which is killed, put back and filled."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import redis

from dfslib.errors import InputOutput, Unavailable
from dfslib.namenode.replication.database import driver
from dfslib.namenode.replication.database.backend import Checkpoint, DatabaseUnavailable, LogState
from dfslib.namenode.replication.database.redis import RedisDatabase
from dfslib.namenode.replication.log.port import Deposed
from tests.cluster.harness.real_cluster import free_ports
from tests.contract.databases import DatabaseServer, PostgresServer, RedisServer
from tests.contract.members import Member, keys, keys_of, put, until
from tests.deadline import DEADLINE_S

pytestmark = pytest.mark.database

SERVERS = {"postgres": PostgresServer, "redis": RedisServer}


@pytest.fixture(params=SERVERS)
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[DatabaseServer]:
    made = SERVERS[request.param](tmp_path / "database")
    yield made
    made.stop()
    made.remove()


@pytest.fixture
def one_server(tmp_path: Path) -> Iterator[RedisServer]:
    """For what is the same with all of them."""
    made = RedisServer(tmp_path / "database")
    yield made
    made.stop()


def test_who_stands_by_has_all_and_takes_over(
    server: DatabaseServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def run() -> None:
        async with Member(tmp_path / "a", server.connect()) as leader:
            engine = await leader.lead()
            async with Member(tmp_path / "b", server.connect()) as other:
                for key in keys(0, 20):
                    await put(engine, key)
                assert leader.log.may_answer
                await until(lambda: other.replica.number == 20)
                assert other.log.leader_url == leader.url
                assert not other.log.may_answer
                assert other.replica.history == engine.history
                await until(lambda: leader.log.standbys == {other.url: 20})
                await leader.log.resign()
                assert "cannot release the lease" not in caplog.text
                with pytest.raises(Unavailable):
                    await put(engine, b"late")
                assert isinstance(leader.failures[0], Deposed)
                engine = await other.lead()
                await put(engine, b"20")
                assert keys_of(engine) == set(keys(0, 21))

    asyncio.run(run())


def test_a_folder_may_be_deleted_between_two_starts(
    server: DatabaseServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a checkpoint, and with commits behind it, of which some before it are kept."""
    monkeypatch.setattr(driver, "_CHECKPOINT_COMMITS", 10)
    monkeypatch.setattr(driver, "_KEPT", 3)

    async def start(first: int, end: int) -> None:
        async with Member(tmp_path / "a", server.connect()) as member:
            engine = await member.lead()
            assert keys_of(engine) == set(keys(0, first))
            for key in keys(first, end):
                await put(engine, key, os.urandom(3000))
            if first == 0:
                await until(lambda: member.log._checkpoint)

    for first in range(0, 60, 15):
        asyncio.run(start(first, first + 15))
        shutil.rmtree(tmp_path / "a")


def test_who_was_away_for_long_catches_up(
    one_server: RedisServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "_MANY", 5)

    async def start(name: str, first: int, end: int) -> None:
        async with Member(tmp_path / name, one_server.connect()) as member:
            engine = await member.lead()
            assert keys_of(engine) == set(keys(0, first))
            for key in keys(first, end):
                await put(engine, key)

    asyncio.run(start("a", 0, 3))
    asyncio.run(start("b", 3, 20))
    asyncio.run(start("a", 20, 21))


def test_writes_wait_for_a_database_that_is_away(server: DatabaseServer, tmp_path: Path) -> None:
    async def run() -> None:
        async with Member(tmp_path / "a", server.connect()) as leader:
            engine = await leader.lead()
            async with Member(tmp_path / "b", server.connect()) as other:
                await put(engine, b"a")
                server.stop()
                assert keys_of(engine) == {b"a"}  # while the lease lasts
                waiting = asyncio.create_task(put(engine, b"b"))
                await until(lambda: not leader.log.may_answer)
                with pytest.raises(Unavailable):
                    keys_of(engine)
                assert not waiting.done()
                server.start()
                await waiting
                assert keys_of(engine) == {b"a", b"b"}
                await until(lambda: other.replica.number == 2)
                assert other.log.leader_url == leader.url  # nobody takes over from who could not renew the lease

    asyncio.run(run())


def test_a_database_that_went_back_in_time_is_not_followed(one_server: RedisServer, tmp_path: Path) -> None:
    async def start(first: int, end: int, *, begin_anew: bool = False) -> set[bytes]:
        async with Member(tmp_path / "a", one_server.connect(), begin_anew=begin_anew) as member:
            engine = await member.lead()
            for key in keys(first, end):
                await put(engine, key)
            return keys_of(engine)

    asyncio.run(start(0, 5))
    one_server.stop()
    copy = one_server.copy()
    one_server.start()
    asyncio.run(start(5, 10))
    one_server.stop()
    one_server.put_back(copy)
    one_server.start()
    with pytest.raises(InputOutput, match="ends with commit 5, but this namenode has commit 10"):
        asyncio.run(start(10, 11))
    assert asyncio.run(start(10, 11, begin_anew=True)) == set(keys(0, 11))
    shutil.rmtree(tmp_path / "a")
    assert asyncio.run(start(11, 12, begin_anew=True)) == set(keys(0, 12))  # it has been, and there is nothing to mend


async def lose_a_commit(server: RedisServer, folder: Path, noticed: str = "while idle") -> None:
    """Who leads has `kept` and `lost`, and the database is put back to between the two."""
    async with Member(folder, server.connect()) as leader:
        engine = await leader.lead()
        await put(engine, b"kept")
        server.stop()
        copy = server.copy()
        server.start()
        await put(engine, b"lost")
        if noticed == "at its next start":
            leader.life.cancel()
            await asyncio.wait([leader.life])
        server.stop()
        server.put_back(copy)
        server.start()
        if noticed == "by a commit":
            with pytest.raises(Unavailable):
                await put(engine, b"refused")
        await until(leader.life.done)


@pytest.mark.parametrize("noticed", ["while idle", "by a commit", "at its next start"])
def test_who_lacks_the_lost_commits_too_does_not_lead(one_server: RedisServer, tmp_path: Path, noticed: str) -> None:
    async def start(name: str, *, begin_anew: bool = False) -> set[bytes]:
        async with Member(tmp_path / name, one_server.connect(), begin_anew=begin_anew) as member:
            return keys_of(await member.lead())

    asyncio.run(lose_a_commit(one_server, tmp_path / "a", noticed))
    if noticed == "at its next start":
        with pytest.raises(InputOutput, match="ends with commit 1, but this namenode has commit 2"):
            asyncio.run(start("a"))
    with pytest.raises(InputOutput, match="ends with commit 1, but the namenode at http://a has commit 2"):
        asyncio.run(start("b"))
    assert asyncio.run(start("a", begin_anew=True)) == asyncio.run(start("b")) == {b"kept", b"lost"}


def test_a_log_of_an_earlier_leader_is_marked_and_none_of_it_is_given_up(
    one_server: RedisServer, tmp_path: Path
) -> None:
    async def run() -> None:
        async with Member(tmp_path / "a", one_server.connect()) as first:
            await put(await first.lead(), b"kept")
        one_server.stop()
        copy = one_server.copy()
        one_server.start()
        async with Member(tmp_path / "b", one_server.connect()) as second:
            await put(await second.lead(), b"lost")
            one_server.stop()
            one_server.put_back(copy)
            one_server.start()
            await until(second.life.done)
        async with Member(tmp_path / "empty", one_server.connect()) as third:
            with pytest.raises(InputOutput, match="the namenode at http://b has commit 2"):
                await third.lead()
        async with Member(tmp_path / "empty", one_server.connect(), begin_anew=True) as third:
            assert keys_of(await third.lead()) == {b"kept"}

    asyncio.run(run())


def test_a_commit_that_has_waited_in_vain_fails_at_once(
    one_server: RedisServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process that is to begin anew waits a moment for its answers, and no longer."""

    async def run() -> None:
        async with Member(tmp_path / "a", one_server.connect()) as leader:
            engine = await leader.lead()
            monkeypatch.setattr(driver, "_COMMIT_TIMEOUT_S", -1.0)
            monkeypatch.setattr(driver, "_RETRY_S", 10 * DEADLINE_S)
            one_server.stop()
            with pytest.raises(Unavailable, match="the database is unavailable"):
                await asyncio.wait_for(put(engine, b"a"), DEADLINE_S)

    asyncio.run(run())


def test_who_leads_deletes_nothing_of_a_log_that_is_begun_anew(server: DatabaseServer, tmp_path: Path) -> None:
    """It may clean up at any moment: here with each part of the checkpoint that is to take the place of its own."""

    async def start(folder: str) -> set[bytes]:
        async with Member(tmp_path / folder, server.connect()) as member:
            await put(await member.lead(), folder.encode())
            return keys_of(member.engine)

    async def begin_anew() -> None:
        async with Member(tmp_path / "led", server.connect()) as leader:
            await put(await leader.lead(), b"led")
            database, others = server.connect(), server.connect()
            write_part = database.write_part

            async def cleaned_up(name: str, index: int, data: bytes) -> None:
                await write_part(name, index, data)
                await others.finish_checkpoint(leader.log.position[0], Checkpoint("of who leads", 1, 0), 0)

            database.write_part = cleaned_up  # type: ignore[method-assign]
            async with Member(tmp_path / "right", database, begin_anew=True) as member:
                await member.lead()
            await others.close()

    server.stop()
    copy = server.copy()
    server.start()
    asyncio.run(start("right"))
    server.stop()
    server.put_back(copy)
    server.start()
    asyncio.run(begin_anew())
    assert asyncio.run(start("empty")) == {b"right", b"empty"}


def test_an_emptied_database_is_not_taken_for_a_new_one(one_server: RedisServer, tmp_path: Path) -> None:
    one_server.stop()
    copy = one_server.copy()
    one_server.start()

    async def start(*, begin_anew: bool = False) -> set[bytes]:
        async with Member(tmp_path / "a", one_server.connect(), begin_anew=begin_anew) as member:
            engine = await member.lead()
            await put(engine, b"a")
            return keys_of(engine)

    asyncio.run(start())
    one_server.stop()
    one_server.put_back(copy)
    one_server.start()
    with pytest.raises(InputOutput, match="has no log"):
        asyncio.run(start())
    assert asyncio.run(start(begin_anew=True)) == {b"a"}


def test_who_leads_says_that_the_database_was_emptied(one_server: RedisServer, tmp_path: Path) -> None:
    async def run() -> None:
        async with Member(tmp_path / "a", one_server.connect()) as member:
            engine = await member.lead()
            with redis.Redis.from_url(one_server.url) as client:
                client.flushall()
            with pytest.raises(Unavailable, match="the database has lost the log"):
                await put(engine, b"a")

    asyncio.run(run())


def without_config(server: RedisServer) -> RedisDatabase:
    """Connect as the user that the manual describes."""
    with redis.Redis.from_url(server.url) as client:
        client.execute_command("ACL SETUSER dfs on >secret ~dfs:* +@all -@dangerous +info")
    return RedisDatabase(server.url.replace("//", "//dfs:secret@"))


@pytest.mark.parametrize(
    ("settings", "connect", "reason"),
    [
        ("--appendfsync everysec", RedisServer.connect, "appendfsync is everysec, not always"),
        ("--no-appendfsync-on-rewrite yes", RedisServer.connect, "no-appendfsync-on-rewrite is yes, not no"),
        ("--appendonly no", without_config, "appendonly is no, not yes"),
        ("--maxmemory 1gb --maxmemory-policy allkeys-lru", without_config, "is allkeys-lru, not noeviction"),
    ],
)
def test_a_redis_that_may_lose_acknowledged_writes_is_refused(tmp_path, settings, connect, reason) -> None:
    server = RedisServer(tmp_path / "database", *settings.split())

    async def run() -> None:
        async with Member(tmp_path / "a", connect(server)) as member:
            await member.lead()

    try:
        with pytest.raises(InputOutput, match=reason):
            asyncio.run(run())
    finally:
        server.stop()


@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_redis_works_without_config(tmp_path, caplog, is_renamed) -> None:
    server = RedisServer(tmp_path / "database", *(["--rename-command", "CONFIG", ""] if is_renamed else []))

    async def run() -> None:
        async with Member(tmp_path / "a", server.connect() if is_renamed else without_config(server)) as member:
            await put(await member.lead(), b"a")

    try:
        asyncio.run(run())
    finally:
        server.stop()
    assert "cannot verify how Redis syncs" in caplog.text


@pytest.mark.parametrize("is_leading", [True, False])
def test_a_redis_that_was_made_a_replica_is_left(one_server: RedisServer, tmp_path: Path, is_leading: bool) -> None:
    """The address leads to the new primary, and the former one keeps the connections that it has."""
    promoted = RedisServer(tmp_path / "promoted")

    async def run() -> None:
        database = one_server.connect()
        assert await database.begin(LogState("log", 1, 0, "http://a", 0, b"", None), "")
        elsewhere, nowhere = free_ports(2)
        with redis.Redis.from_url(one_server.url) as former, redis.Redis.from_url(promoted.url) as new:
            former.replicaof("127.0.0.1", str(nowhere))
            former.config_set("port", elsewhere)
            new.config_set("port", one_server.port)
        write = partial(database.beat, 1, "http://a") if is_leading else partial(database.note, "http://b", 0)
        try:
            with pytest.raises(DatabaseUnavailable, match="read only replica"):
                await write()
            await write()
        finally:
            await database.close()

    try:
        asyncio.run(run())
    finally:
        promoted.stop()


@pytest.mark.parametrize("error", ["duplicate_table", "duplicate_object"])
def test_a_table_that_another_namenode_makes_at_the_same_moment_is_no_refusal(tmp_path: Path, error: str) -> None:
    """A trigger raises what PostgreSQL raises where the other one commits within some microseconds."""
    server = PostgresServer(tmp_path / "database")

    async def run() -> None:
        async with Member(tmp_path / "a", server.connect()) as member:
            await put(await member.lead(), b"a")

    try:
        server.execute(
            "CREATE SEQUENCE attempts",
            "CREATE FUNCTION race() RETURNS event_trigger LANGUAGE plpgsql AS "
            f"$$ BEGIN IF nextval('attempts') = 1 THEN RAISE {error}; END IF; END $$",
            "CREATE EVENT TRIGGER race ON ddl_command_start EXECUTE FUNCTION race()",
        )
        asyncio.run(run())
    finally:
        server.stop()
        server.remove()


def test_who_asks_the_database_can_be_cancelled_at_any_step(server: DatabaseServer) -> None:
    """Else a lease is renewed for ever, and the namenode waits for that to end."""

    async def run() -> None:
        database = server.connect()
        await database.check()
        for steps in range(80):
            await database.beat(1, "http://a")
            if steps % 2:  # while it connects
                await database.close()
            asking = asyncio.create_task(database.beat(1, "http://a"))
            for _ in range(steps // 2):
                time.sleep(0.001)  # noqa: ASYNC251 - no step is made meanwhile, and the next one finds its answer
                await asyncio.sleep(0)
            if asking.cancel():
                await asyncio.wait([asking])
                assert asking.cancelled(), f"after {steps} steps"
        await database.close()

    asyncio.run(run())


def test_who_has_an_epoch_that_was_given_twice_leads_no_more(server: DatabaseServer, tmp_path: Path) -> None:
    async def run() -> None:
        database = server.connect()
        async with Member(tmp_path / "a", server.connect()) as member:
            await member.lead()
            state = await database.state()
            assert state is not None
            # as after a database was put back to before this epoch, which another one has then taken
            assert await database.begin(state._replace(url="http://b"), state.log)
            await until(member.life.done)
            assert not member.log.may_answer
        await database.close()

    asyncio.run(run())


def test_the_mark_of_a_loss_outlasts_a_new_beginning_that_is_broken_off(
    one_server: RedisServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        await lose_a_commit(one_server, tmp_path / "a")
        database, is_uploading = one_server.connect(), asyncio.Event()

        async def hang(*_: object) -> None:
            is_uploading.set()
            await asyncio.Event().wait()

        monkeypatch.setattr(database, "write_part", hang)
        async with Member(tmp_path / "a", database, begin_anew=True):
            await asyncio.wait_for(is_uploading.wait(), DEADLINE_S)
        async with Member(tmp_path / "b", one_server.connect()) as other:
            with pytest.raises(InputOutput, match="has commit 2"):
                await other.lead()

    asyncio.run(run())


def test_large_commits_are_not_kept_before_a_checkpoint(
    one_server: RedisServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "_CHECKPOINT_BYTES", 100_000)

    async def run() -> None:
        database = one_server.connect()
        async with Member(tmp_path / "a", one_server.connect()) as member, asyncio.timeout(DEADLINE_S):
            engine = await member.lead()
            while not (kept := await database.read(0, sys.maxsize)) or kept[0].number == 1:
                await put(engine, b"key", os.urandom(20_000))
        await database.close()

    asyncio.run(run())


def test_who_stands_by_is_listed_from_the_next_look_on_and_for_some_more(
    one_server: RedisServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader looks more often than the others say that they are there."""
    database = one_server.connect()
    leader = Member(tmp_path / "a", database)
    notes = iter([{"b": 1}, {}, {"b": 2}])
    listed: list[int | None] = []

    async def noted() -> dict[str, int]:
        listed.append(leader.log.standbys.get("b"))
        return next(notes, {})

    async def run() -> None:
        async with leader:
            await until(lambda: 2 in listed and listed[-1] is None)

    monkeypatch.setattr(database, "noted", noted)
    asyncio.run(run())
    assert listed[:5] == [None, 1, 1, 2, 2]
