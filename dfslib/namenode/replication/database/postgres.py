"""The log in PostgreSQL.

    dfs_state     one row: the `LogState` (backend.py)
    dfs_log       the commits
    dfs_parts     the parts of checkpoints
    dfs_standbys  the standby namenodes and their positions

Each compare-and-write is one statement in its own transaction. It returns once it is on the disks of the server and of
any synchronous standbys.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import msgspec
from psycopg import AsyncConnection, DataError, Error, ProgrammingError
from psycopg.conninfo import make_conninfo
from psycopg.errors import DuplicateObject, DuplicateTable

from dfslib.errors import InputOutput
from dfslib.namenode.replication.database.backend import Checkpoint, DatabaseUnavailable, LogState
from dfslib.namenode.replication.log.port import Commit
from dfslib.runtime.tasks import staying_cancelled

_ANSWER_S: Final = 5.0
"""The timeout of a statement: longer than a working disk takes for the largest commit."""
_READ: Final = 16
"""Commits read at a time. Each may have several MiB."""

_TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS dfs_state (
    the_one boolean PRIMARY KEY DEFAULT true CHECK (the_one), log text NOT NULL, epoch bigint NOT NULL,
    beat bigint NOT NULL, url text NOT NULL, number bigint NOT NULL, chain bytea NOT NULL, checkpoint bytea)
""",
    """
CREATE TABLE IF NOT EXISTS dfs_log (number bigint PRIMARY KEY, writes bytea NOT NULL)
""",
    """
CREATE TABLE IF NOT EXISTS dfs_parts (name text, part bigint, data bytea NOT NULL, PRIMARY KEY (name, part))
""",
    """
CREATE UNLOGGED TABLE IF NOT EXISTS dfs_standbys (url text PRIMARY KEY, number bigint NOT NULL)
""",
)
_STATE: Final = "SELECT log, epoch, beat, url, number, chain, checkpoint FROM dfs_state"
_BEGIN: Final = """
WITH begun AS (
    INSERT INTO dfs_state (log, epoch, beat, url, number, chain, checkpoint) VALUES (%s, %s, %s, %s, %s, %s, %s)
    ON CONFLICT (the_one) DO UPDATE SET log = excluded.log, epoch = excluded.epoch, beat = excluded.beat,
        url = excluded.url, number = excluded.number, chain = excluded.chain, checkpoint = excluded.checkpoint
    WHERE dfs_state.log = %s RETURNING 1
), gone AS (DELETE FROM dfs_log WHERE EXISTS (SELECT FROM begun))
SELECT * FROM begun
"""
_TAKE: Final = """
UPDATE dfs_state SET epoch = epoch + 1, beat = 0, url = %s WHERE log = %s AND epoch = %s AND beat = %s RETURNING 1
"""
_BEAT: Final = "UPDATE dfs_state SET beat = beat + 1 WHERE epoch = %s AND url = %s RETURNING 1"
_GIVE_UP: Final = "UPDATE dfs_state SET url = '' WHERE epoch = %s RETURNING 1"
_APPEND: Final = """
WITH state AS (
    UPDATE dfs_state SET number = number + 1, chain = %s, beat = beat + 1
    WHERE epoch = %s AND url = %s AND number + 1 = %s RETURNING number
)
INSERT INTO dfs_log SELECT number, %s FROM state RETURNING 1
"""
_LOG: Final = "SELECT number, writes FROM dfs_log WHERE number > %s AND number <= %s ORDER BY number LIMIT %s"
_WRITE_PART: Final = """
INSERT INTO dfs_parts VALUES (%s, %s, %s) ON CONFLICT (name, part) DO UPDATE SET data = excluded.data RETURNING 1
"""
_READ_PART: Final = "SELECT data FROM dfs_parts WHERE name = %s AND part = %s"
_NOTE: Final = """
INSERT INTO dfs_standbys VALUES (%s, %s) ON CONFLICT (url) DO UPDATE SET number = excluded.number RETURNING 1
"""
_NOTED: Final = "DELETE FROM dfs_standbys RETURNING url, number"
_FINISH: Final = "UPDATE dfs_state SET checkpoint = %s WHERE epoch = %s RETURNING 1"
_FORGET_COMMITS: Final = "DELETE FROM dfs_log WHERE number < %s AND EXISTS (SELECT FROM dfs_state WHERE epoch = %s)"
_FORGET_PARTS: Final = "DELETE FROM dfs_parts WHERE name <> %s AND EXISTS (SELECT FROM dfs_state WHERE epoch = %s)"
"""Separate statements, because they may outlast the lease and so must not lock the state's row."""


class PostgresDatabase:
    """The PostgreSQL back end of the shared log. Implements `Database`."""

    def __init__(self, url: str) -> None:
        """Prepare connections to the libpq `url`, to the primary if it names several hosts. Raises ValueError."""
        try:
            settings = make_conninfo(
                url, target_session_attrs="read-write", connect_timeout="2", client_encoding="UTF8"
            )
        except ProgrammingError as error:
            raise ValueError(str(error)) from error
        self._commits = _Connection(settings)
        self._others = _Connection(settings)
        """A second connection, so that no commit waits for a checkpoint."""

    async def check(self) -> str:
        for table in _TABLES:
            await self._others.query(table)
        found = await self._others.query(
            "SELECT name, setting FROM pg_settings WHERE name IN ('fsync', 'full_page_writes') AND setting <> 'on'"
        )
        return ", ".join(f"{name} is {value}, not on" for name, value in found)

    async def state(self) -> LogState | None:
        for found in await self._others.query(_STATE):
            state = LogState(*found)
            checkpoint = msgspec.json.decode(found[-1], type=Checkpoint) if found[-1] else None
            return state._replace(checkpoint=checkpoint)
        return None

    async def begin(self, state: LogState, instead_of: str) -> bool:
        return bool(await self._others.query(_BEGIN, *state[:-1], _encoded(state.checkpoint), instead_of))

    async def take(self, seen: LogState, url: str) -> bool:
        return bool(await self._others.query(_TAKE, url, seen.log, seen.epoch, seen.beat))

    async def beat(self, epoch: int, url: str) -> bool:
        return bool(await self._others.query(_BEAT, epoch, url))

    async def give_up(self, epoch: int) -> None:
        await self._others.query(_GIVE_UP, epoch)

    async def append(self, epoch: int, url: str, commit: Commit, chain: bytes) -> bool:
        return bool(await self._commits.query(_APPEND, chain, epoch, url, commit.number, commit.data))

    async def read(self, after: int, last: int) -> list[Commit]:
        return [Commit(*found) for found in await self._others.query(_LOG, after, last, _READ)]

    async def write_part(self, name: str, index: int, data: bytes) -> None:
        await self._others.query(_WRITE_PART, name, index, data)

    async def read_part(self, name: str, index: int) -> bytes | None:
        for (data,) in await self._others.query(_READ_PART, name, index):
            return bytes(data)
        return None

    async def finish_checkpoint(self, epoch: int, checkpoint: Checkpoint, first: int) -> bool:
        if not await self._others.query(_FINISH, _encoded(checkpoint), epoch):
            return False
        await self._others.query(_FORGET_COMMITS, first, epoch)
        await self._others.query(_FORGET_PARTS, checkpoint.name, epoch)
        return True

    async def note(self, url: str, number: int) -> None:
        await self._others.query(_NOTE, url, number)

    async def noted(self) -> dict[str, int]:
        return dict(await self._others.query(_NOTED))

    async def close(self) -> None:
        await self._commits.close()
        await self._others.close()


def _encoded(checkpoint: Checkpoint | None) -> bytes | None:
    return None if checkpoint is None else msgspec.json.encode(checkpoint)


class _Connection:
    """A PostgreSQL connection that opens on demand, and reopens after a failure in case the primary has changed."""

    def __init__(self, settings: str) -> None:
        self._settings = settings
        self._turn = asyncio.Lock()
        self._connection: AsyncConnection | None = None

    async def query(self, statement: str, *arguments: str | int | bytes | None) -> list[Any]:
        """Run one statement and return its rows. Raises DatabaseUnavailable or InputOutput."""
        async with self._turn:
            try:
                async with asyncio.timeout(_ANSWER_S):
                    with staying_cancelled():  # psycopg 3.2 waits within asyncio.wait_for
                        if self._connection is None:
                            self._connection = await AsyncConnection.connect(self._settings, autocommit=True)
                            await self._connection.execute("SET synchronous_commit = on")
                        cursor = await self._connection.execute(statement, arguments, binary=True)
                        return await cursor.fetchall() if cursor.description is not None else []
            except (DuplicateTable, DuplicateObject) as error:  # in spite of IF NOT EXISTS
                raise DatabaseUnavailable(f"another namenode is creating the tables: {error}") from error
            except (ProgrammingError, DataError) as error:  # foreign tables, or missing privileges
                raise InputOutput(f"PostgreSQL refuses this namenode: {error.diag.message_primary or error}") from error
            except TimeoutError as error:
                await self._drop()
                raise DatabaseUnavailable(
                    f"the server or its synchronous standby did not answer in {_ANSWER_S:g} s"
                ) from error
            except (Error, OSError) as error:
                await self._drop()
                raise DatabaseUnavailable(str(error) or repr(error)) from error
            except BaseException:
                await self._drop()
                raise

    async def close(self) -> None:
        async with self._turn:
            await self._drop()

    async def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close()
