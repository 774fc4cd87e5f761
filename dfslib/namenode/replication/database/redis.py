"""The log in Redis.

    dfs:state                    a hash: the `LogState` (backend.py)
    dfs:log                      a stream: commit 17 is entry 17-0
    dfs:checkpoint:NAME:INDEX    the parts of checkpoints
    dfs:standbys                 a hash: the standby namenodes and their positions
    dfs:wait                     empty; readers write it, because in Redis 8 WAIT covers only a client's own writes

Each compare-and-write is a script. Redis runs one script at a time, and logs it atomically in its append-only file.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Awaitable
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import (
    AuthenticationError,
    AuthorizationError,
    NoPermissionError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)

from dfslib.errors import InputOutput
from dfslib.namenode.replication.database.backend import Checkpoint, DatabaseUnavailable, LogState
from dfslib.namenode.replication.log.port import Commit
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import staying_cancelled

log = logging.getLogger("dfs.group")

_DATABASE: Final = re.compile(r"(/[0-9]*)?/?")
_STATE: Final = "dfs:state"
_LOG: Final = "dfs:log"
_PARTS: Final = "dfs:checkpoint:"
_STANDBYS: Final = "dfs:standbys"
_WAIT: Final = "dfs:wait"
_SYNCING: Final = {"appendfsync": "always", "no-appendfsync-on-rewrite": "no"}
"""With other values Redis acknowledges writes that are not on its disk yet."""
_ANSWER_S: Final = 5.0
"""The timeout of a command: longer than a working disk takes for the largest commit."""
_REPLICA_MS: Final = 1000
_LAG_S: Final = 1
"""Replicas report their position once a second."""
_READ: Final = 16
"""Commits read at a time. Each may have several MiB."""

_BEGIN: Final = """
if (redis.call('HGET', KEYS[1], 'log') or '') ~= ARGV[1] then return 0 end
redis.call('DEL', KEYS[1], KEYS[2])
redis.call('HSET', KEYS[1], unpack(ARGV, 2))
return 1
"""
_TAKE: Final = """
local seen = redis.call('HMGET', KEYS[1], 'log', 'epoch', 'beat')
if seen[1] ~= ARGV[1] or seen[2] ~= ARGV[2] or seen[3] ~= ARGV[3] then return 0 end
redis.call('HINCRBY', KEYS[1], 'epoch', 1)
redis.call('HSET', KEYS[1], 'beat', 0, 'url', ARGV[4])
return 1
"""
_BEAT: Final = """
local seen = redis.call('HMGET', KEYS[1], 'epoch', 'url')
if seen[1] ~= ARGV[1] or seen[2] ~= ARGV[2] then return 0 end
redis.call('HINCRBY', KEYS[1], 'beat', 1)
return 1
"""
_GIVE_UP: Final = """
if redis.call('HGET', KEYS[1], 'epoch') == ARGV[1] then redis.call('HSET', KEYS[1], 'url', '') end
"""
_APPEND: Final = """
local seen = redis.call('HMGET', KEYS[1], 'epoch', 'url', 'number')
if seen[1] ~= ARGV[1] or seen[2] ~= ARGV[5] or tonumber(seen[3]) + 1 ~= tonumber(ARGV[2]) then return 0 end
redis.call('XADD', KEYS[2], ARGV[2] .. '-0', 'writes', ARGV[4])
redis.call('HSET', KEYS[1], 'number', ARGV[2], 'chain', ARGV[3])
redis.call('HINCRBY', KEYS[1], 'beat', 1)
return 1
"""
_FINISH: Final = """
if redis.call('HGET', KEYS[1], 'epoch') ~= ARGV[1] then return 0 end
redis.call('HSET', KEYS[1], 'checkpoint', ARGV[2])
redis.call('XTRIM', KEYS[2], 'MINID', ARGV[3])
return 1
"""
_DROP: Final = """
if redis.call('HGET', KEYS[1], 'epoch') ~= ARGV[1] then return 0 end
redis.call('UNLINK', unpack(ARGV, 2))
return 1
"""


class RedisDatabase:
    """The Redis back end of the shared log. Implements `Database`."""

    def __init__(self, url: str) -> None:
        """Create a client for a redis://, rediss:// or unix:// URL, without connecting. Raises ValueError."""
        parts = urlsplit(url)
        if parts.scheme != "unix" and not _DATABASE.fullmatch(parts.path):  # redis-py would take database 0
            raise ValueError("the path must be a database number, as in redis://host:6379/0")
        self._redis = Redis.from_url(
            url,
            socket_timeout=_ANSWER_S,
            socket_connect_timeout=_ANSWER_S,
            retry=Retry(NoBackoff(), 0),  # only the caller knows what is safe to repeat
            retry_on_error=[ReadOnlyError],  # disconnects from a former primary; the URL may lead to the new one
        )
        try:
            # This checks the URL's options without connecting.
            self._redis.connection_pool.make_connection()  # type: ignore[no-untyped-call]
        except TypeError as error:
            raise ValueError(f"the URL has an unknown option: {error}") from error
        self._has_replicas = False
        """Whether a replica keeps up, in which case writes wait for it."""
        self._last_chain: bytes | None = None
        """The chain of the last state returned, so that the replica is not awaited twice for one commit."""

    async def check(self) -> str:
        """Describe any Redis settings that may lose acknowledged writes, or return "" if there are none.

        INFO shows some of the settings to every user. The others need CONFIG, which hosted servers often deny.
        """
        info = await self._call("INFO")
        found = {"appendonly": "yes" if info.get("aof_enabled") else "no"}
        wanted = {"appendonly": "yes"}
        if info.get("maxmemory") != 0:
            found["maxmemory-policy"], wanted["maxmemory-policy"] = info.get("maxmemory_policy", ""), "noeviction"
        try:
            settings = await self._call("CONFIG GET", "*appendfsync*")  # Redis 6.2 takes only one pattern
        except (DatabaseUnavailable, InputOutput) as error:
            if not isinstance(error.__cause__, ResponseError):
                raise
            needed = " and ".join(f"{name} {value}" for name, value in _SYNCING.items())
            log.warning(event("cannot verify how Redis syncs", reason=error.__cause__, action=f"make sure of {needed}"))
        else:
            found |= {_text(name): _text(value) for name, value in settings.items()}
            wanted |= _SYNCING
        wrong = [name for name, value in wanted.items() if found.get(name) != value]
        return ", ".join(f"{name} is {found.get(name) or 'not known'}, not {wanted[name]}" for name in wrong)

    async def state(self) -> LogState | None:
        """Return the log's state, or None if there is no log, once a Redis replica has its last commit.

        The wait is needed because Redis shows a write before it is replicated.
        """
        state = _decode_state(await self._call("HGETALL", _STATE))
        if state is not None and state.chain != self._last_chain:
            await self._look_for_replicas()
            write = [("SET", _WAIT, "")] if self._has_replicas else []
            # read again: a failover may have happened
            state = _decode_state(await self._call_replicated(("HGETALL", _STATE), *write))
        self._last_chain = None if state is None else state.chain
        return state

    async def begin(self, state: LogState, instead_of: str) -> bool:
        checkpoint = msgspec.json.encode(state.checkpoint) if state.checkpoint is not None else b""
        fields = {**state._asdict(), "checkpoint": checkpoint}
        return await self._run(_BEGIN, instead_of, *(text for field in fields.items() for text in field))

    async def take(self, seen: LogState, url: str) -> bool:
        return await self._run(_TAKE, seen.log, seen.epoch, seen.beat, url)

    async def beat(self, epoch: int, url: str) -> bool:
        if not await self._write(_BEAT, epoch, url):
            return False
        await self._look_for_replicas()
        return True

    async def _look_for_replicas(self) -> None:
        found = await self._call("INFO", "replication")
        replicas = [found[f"slave{number}"] for number in range(found["connected_slaves"])]
        self._follow_replicas(has_some=any(one["state"] == "online" and one["lag"] <= _LAG_S for one in replicas))

    def _follow_replicas(self, *, has_some: bool) -> None:
        if has_some != self._has_replicas:
            self._has_replicas = has_some
            log.warning(event("Redis replication changed", waited_for="yes" if has_some else "no, none keeps up"))

    async def give_up(self, epoch: int) -> None:
        await self._run(_GIVE_UP, epoch)

    async def append(self, epoch: int, url: str, commit: Commit, chain: bytes) -> bool:
        return await self._write(_APPEND, epoch, commit.number, chain, commit.data, url)

    async def read(self, after: int, last: int) -> list[Commit]:
        found = await self._call("XRANGE", _LOG, f"{after + 1}-0", f"{last}-0", "COUNT", _READ)
        return [Commit(int(name.partition(b"-")[0]), fields[b"writes"]) for name, fields in found]

    async def write_part(self, name: str, index: int, data: bytes) -> None:
        await self._call("SET", f"{_PARTS}{name}:{index}", data)

    async def read_part(self, name: str, index: int) -> bytes | None:
        found: bytes | None = await self._call("GET", f"{_PARTS}{name}:{index}")
        return found

    async def finish_checkpoint(self, epoch: int, checkpoint: Checkpoint, first: int) -> bool:
        if not await self._run(_FINISH, epoch, msgspec.json.encode(checkpoint), max(first, 0)):
            return False
        ours = f"{_PARTS}{checkpoint.name}:".encode()
        place: int | None = None
        while place != 0:
            place, names = await self._call("SCAN", place or 0, "MATCH", f"{_PARTS}*", "COUNT", 1000)
            others = [name for name in names if not name.startswith(ours)]
            if others and not await self._run(_DROP, epoch, *others):  # they may be the next leader's
                return False
        return True

    async def note(self, url: str, number: int) -> None:
        await self._call("HSET", _STANDBYS, url, number)

    async def noted(self) -> dict[str, int]:
        pipeline = self._redis.pipeline(transaction=True)
        pipeline.execute_command("HGETALL", _STANDBYS)
        pipeline.execute_command("DEL", _STANDBYS)
        found, _ = await self._result(pipeline.execute())
        return {url.decode(): int(number) for url, number in found.items()}

    async def close(self) -> None:
        await self._redis.aclose()

    async def _write(self, script: str, *arguments: str | bytes | int) -> bool:
        """Run a Lua script on the log's keys, wait for a replica to have its writes, and return its success."""
        return bool(await self._call_replicated(("EVAL", script, 2, _STATE, _LOG, *arguments)))

    async def _call_replicated(self, *commands: tuple[str | bytes | int, ...]) -> Any:
        """Run Redis commands and return the first one's result, after waiting for a replica if one is in sync."""
        pipeline = self._redis.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        if self._has_replicas:
            pipeline.execute_command("WAIT", 1, _REPLICA_MS)  # for what this connection has written

        async def execute() -> list[Any]:
            answers: list[Any] = await pipeline.execute(raise_on_error=False)  # older redis-py would drop the reason
            for answer in answers:
                if isinstance(answer, Exception):
                    raise answer
            return answers

        answers = await self._result(execute())
        if answers[len(commands) :] == [0]:
            self._follow_replicas(has_some=False)
        return answers[0]

    async def _run(self, script: str, *arguments: str | bytes | int) -> bool:
        return bool(await self._call("EVAL", script, 2, _STATE, _LOG, *arguments))

    async def _call(self, *command: str | bytes | int) -> Any:
        return await self._result(self._redis.execute_command(*command))  # type: ignore[no-untyped-call]

    async def _result(self, answer: Awaitable[Any]) -> Any:
        """Await a reply, and map errors to DatabaseUnavailable or InputOutput."""
        try:
            with staying_cancelled():  # redis-py sends within asyncio.wait_for
                return await answer
        except (AuthenticationError, AuthorizationError, NoPermissionError) as error:
            raise InputOutput(f"Redis refuses this namenode: {error}") from error
        except (RedisError, OSError) as error:  # also while it loads its file, is out of memory, or was made a replica
            if isinstance(error, ResponseError):
                # The URL may lead to a new primary by now. Redis 6.2 reports READONLY in a script as a generic error.
                await self._redis.connection_pool.disconnect(inuse_connections=False)
            raise DatabaseUnavailable(str(error) or repr(error)) from error


def _decode_state(found: dict[bytes, bytes]) -> LogState | None:
    """Decode the state's hash. Raises InputOutput."""
    if not found:
        return None
    try:
        checkpoint = found[b"checkpoint"]
        return LogState(
            found[b"log"].decode(),
            int(found[b"epoch"]),
            int(found[b"beat"]),
            found[b"url"].decode(),
            int(found[b"number"]),
            found[b"chain"],
            msgspec.json.decode(checkpoint, type=Checkpoint) if checkpoint else None,
        )
    except (KeyError, ValueError) as error:
        raise InputOutput(f"{_STATE} in Redis was not written by DFS: {error!r}") from error


def _text(value: bytes | str) -> str:
    return value.decode() if isinstance(value, bytes) else value
