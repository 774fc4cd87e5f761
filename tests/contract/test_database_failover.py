"""The database of a shared log is replaced by its standby."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import redis

from dfslib.namenode.group.postgres_log import PostgresDatabase
from dfslib.namenode.group.redis_log import RedisDatabase
from tests.contract.databases import PostgresServer, RedisServer
from tests.contract.members import Member, keys, put, until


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


def test_a_replica_of_redis_has_all(tmp_path: Path) -> None:
    primary = RedisServer(tmp_path / "primary")
    replica = RedisServer(tmp_path / "replica", "--replicaof", "127.0.0.1", str(primary.port))

    def has_its_file() -> bool:
        """A new replica writes it in the background, and has nothing on its disk until then."""
        with redis.Redis.from_url(replica.url) as client:
            told = client.info("persistence")
        return bool(told["aof_enabled"] and not told["aof_rewrite_in_progress"] and not told["aof_rewrite_scheduled"])

    def fail_over() -> None:
        """The replica answers at the primary's address."""
        primary.stop()
        replica.stop()
        primary.put_back(replica.copy())
        primary.start()

    async def run() -> None:
        database = RedisDatabase(primary.url)
        async with Member(tmp_path / "a", database) as member:
            await member.lead()
            await until(lambda: database._has_replicas and has_its_file())
            await commit_past_a_failover(member, fail_over)

    try:
        asyncio.run(run())
    finally:
        primary.stop()
        replica.stop()
