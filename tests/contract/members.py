"""A real store as a member of a group whose log is in a database."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from types import TracebackType

from dfslib.namenode.replication.database.backend import Database
from dfslib.namenode.replication.database.driver import DatabaseLog
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.shared import SharedCommitLog
from dfslib.namenode.store.lmdb_engine import Leader, LmdbEngine
from dfslib.runtime.system import CHANCE, CLOCK, DISK, EXECUTOR, SYSTEM
from dfslib.tree.transactions.engine import KEY_MAX
from tests.cluster.harness.real_cluster import wait_until


class Member:
    """Takes part while it is entered. `engine` is there once it leads."""

    engine: LmdbEngine

    def __init__(self, folder: Path, database: Database, *, begin_anew: bool = False) -> None:
        self.folder = folder
        self.url = f"http://{folder.name}"
        self.failures: list[Exception] = []
        self._database = database
        self._begin_anew = begin_anew

    async def __aenter__(self) -> Member:
        self.replica = StoreReplica(self.folder, CLOCK.wall_ns, DISK, EXECUTOR, has_log=False)
        await self.replica.open()
        self.log = DatabaseLog(
            self._database, self.replica, self.folder, self.url, CLOCK, CHANCE, DISK, begin_anew=self._begin_anew
        )
        self.life = asyncio.create_task(self.log.run())
        return self

    async def lead(self) -> LmdbEngine:
        """Return the engine once this member leads; raises what keeps it from that."""
        leading = asyncio.create_task(self.log.until_leading())
        await asyncio.wait({leading, self.life}, return_when=asyncio.FIRST_COMPLETED)
        if not leading.done():
            leading.cancel()
            await self.life
        self.replica.close()
        leader = Leader(SharedCommitLog(self.log, EXECUTOR), lambda: self.log.may_answer)
        self.engine = LmdbEngine(self.folder, SYSTEM, leader=leader)
        self.engine.on_failed = self.failures.append
        return self.engine

    async def __aexit__(self, kind: type[BaseException] | None, error: object, trace: TracebackType | None) -> None:
        await self.log.resign()
        if hasattr(self, "engine"):
            await asyncio.to_thread(self.engine.close)  # which waits for what this loop does
        self.replica.close()
        self.life.cancel()
        await asyncio.gather(self.life, return_exceptions=True)


async def put(engine: LmdbEngine, key: bytes, value: bytes = b"1") -> None:
    await engine.transact(lambda txn: txn.put(key, value))


async def until(condition: Callable[[], object]) -> None:
    await asyncio.to_thread(wait_until, condition, "what the log does by itself")


def keys(first: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, end)]


def keys_of(engine: LmdbEngine) -> set[bytes]:
    """But for the engine's own."""
    return engine.read(lambda txn: {key for key, _ in txn.scan(b"", b"\xff" * KEY_MAX) if not key.startswith(b"sk")})
