"""The shared log's database is a Redis.

    dfs:state                    a hash: the seat (database.py)
    dfs:log                      a stream: commit 17 is its entry 17-0
    dfs:checkpoint:NAME:INDEX    parts of checkpoints
    dfs:standbys                 a hash: who stands by, and how far it is
    dfs:wait                     empty; a reader writes it: in Redis 8, unlike 7.0, WAIT holds for one's writes only

What compares and writes is a script: Redis runs one at a time, and its append-only file has all of one or nothing.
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
from dfslib.namenode.log.database import Away, Checkpoint, Seat
from dfslib.namenode.log.port import Commit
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
"""Longer than a disk takes for the largest commit, unless it hangs."""
_REPLICA_MS: Final = 1000
_LAG_S: Final = 1
"""Replicas tell once a second how far they are."""
_READ: Final = 16
"""Commits that are read at once: each may have some MiB."""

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
    """See `Database`."""

    def __init__(self, url: str) -> None:
        """`url` as redis-py has it: redis://, rediss:// or unix://. Raises ValueError."""
        parts = urlsplit(url)
        if parts.scheme != "unix" and not _DATABASE.fullmatch(parts.path):  # redis-py would take database 0
            raise ValueError("a database of Redis has a number, as in redis://host:6379/0")
        self._redis = Redis.from_url(
            url,
            socket_timeout=_ANSWER_S,
            socket_connect_timeout=_ANSWER_S,
            retry=Retry(NoBackoff(), 0),  # what may be asked twice is known here only
            retry_on_error=[ReadOnlyError],  # ends a connection to a former primary: the URL may lead to the new one
        )
        try:
            # It connects to nothing, but is given the options of the URL.
            self._redis.connection_pool.make_connection()  # type: ignore[no-untyped-call]
        except TypeError as error:
            raise ValueError(f"an option behind its ? is not known: {error}") from error
        self._has_replicas = False
        """Redis has one that keeps up, and appends wait for it."""
        self._last_chain: bytes | None = None
        """Of the last seat that was returned: the replica is not waited for twice."""

    async def check(self) -> str:
        """INFO shows some of the settings to every user. The others need CONFIG, which hosted servers often deny."""
        info = await self._ask("INFO")
        found = {"appendonly": "yes" if info.get("aof_enabled") else "no"}
        wanted = {"appendonly": "yes"}
        if info.get("maxmemory") != 0:
            found["maxmemory-policy"], wanted["maxmemory-policy"] = info.get("maxmemory_policy", ""), "noeviction"
        try:
            settings = await self._ask("CONFIG GET", "*appendfsync*")  # Redis 6.2 takes only one pattern
        except (Away, InputOutput) as error:
            if not isinstance(error.__cause__, ResponseError):
                raise
            needed = " and ".join(f"{name} {value}" for name, value in _SYNCING.items())
            log.warning(event("cannot verify how Redis syncs", reason=error.__cause__, action=f"make sure of {needed}"))
        else:
            found |= {_text(name): _text(value) for name, value in settings.items()}
            wanted |= _SYNCING
        wrong = [name for name, value in wanted.items() if found.get(name) != value]
        return ", ".join(f"{name} is {found.get(name) or 'not known'}, not {wanted[name]}" for name in wrong)

    async def seat(self) -> Seat | None:
        """Redis shows a commit before its replica has it. Who had taken it then would be ahead of the log after a
        failover."""
        seat = _seat_of(await self._ask("HGETALL", _STATE))
        if seat is not None and seat.chain != self._last_chain:
            await self._look_for_replicas()
            write = [("SET", _WAIT, "")] if self._has_replicas else []
            seat = _seat_of(await self._ask_replicated(("HGETALL", _STATE), *write))  # anew: a failover may have come
        self._last_chain = None if seat is None else seat.chain
        return seat

    async def begin(self, seat: Seat, instead_of: str) -> bool:
        checkpoint = msgspec.json.encode(seat.checkpoint) if seat.checkpoint is not None else b""
        fields = {**seat._asdict(), "checkpoint": checkpoint}
        return await self._run(_BEGIN, instead_of, *(text for field in fields.items() for text in field))

    async def take(self, seen: Seat, url: str) -> bool:
        return await self._run(_TAKE, seen.log, seen.epoch, seen.beat, url)

    async def beat(self, epoch: int, url: str) -> bool:
        if not await self._write(_BEAT, epoch, url):
            return False
        await self._look_for_replicas()
        return True

    async def _look_for_replicas(self) -> None:
        found = await self._ask("INFO", "replication")
        replicas = [found[f"slave{number}"] for number in range(found["connected_slaves"])]
        self._follow_replicas(has_some=any(one["state"] == "online" and one["lag"] <= _LAG_S for one in replicas))

    def _follow_replicas(self, *, has_some: bool) -> None:
        if has_some != self._has_replicas:
            self._has_replicas = has_some
            log.warning(event("replicas of Redis", waited_for="yes" if has_some else "no, none keeps up"))

    async def give_up(self, epoch: int) -> None:
        await self._run(_GIVE_UP, epoch)

    async def append(self, epoch: int, url: str, commit: Commit, chain: bytes) -> bool:
        return await self._write(_APPEND, epoch, commit.number, chain, commit.data, url)

    async def read(self, after: int, last: int) -> list[Commit]:
        found = await self._ask("XRANGE", _LOG, f"{after + 1}-0", f"{last}-0", "COUNT", _READ)
        return [Commit(int(name.partition(b"-")[0]), fields[b"writes"]) for name, fields in found]

    async def write_part(self, name: str, index: int, data: bytes) -> None:
        await self._ask("SET", f"{_PARTS}{name}:{index}", data)

    async def read_part(self, name: str, index: int) -> bytes | None:
        found: bytes | None = await self._ask("GET", f"{_PARTS}{name}:{index}")
        return found

    async def finish_checkpoint(self, epoch: int, checkpoint: Checkpoint, first: int) -> bool:
        if not await self._run(_FINISH, epoch, msgspec.json.encode(checkpoint), max(first, 0)):
            return False
        ours = f"{_PARTS}{checkpoint.name}:".encode()
        place: int | None = None
        while place != 0:
            place, names = await self._ask("SCAN", place or 0, "MATCH", f"{_PARTS}*", "COUNT", 1000)
            others = [name for name in names if not name.startswith(ours)]
            if others and not await self._run(_DROP, epoch, *others):  # they may be the next leader's
                return False
        return True

    async def note(self, url: str, number: int) -> None:
        await self._ask("HSET", _STANDBYS, url, number)

    async def noted(self) -> dict[str, int]:
        pipeline = self._redis.pipeline(transaction=True)
        pipeline.execute_command("HGETALL", _STANDBYS)
        pipeline.execute_command("DEL", _STANDBYS)
        found, _ = await self._result(pipeline.execute())
        return {url.decode(): int(number) for url, number in found.items()}

    async def close(self) -> None:
        await self._redis.aclose()

    async def _write(self, script: str, *arguments: str | bytes | int) -> bool:
        """As `_run`, once a replica has it, too."""
        return bool(await self._ask_replicated(("EVAL", script, 2, _STATE, _LOG, *arguments)))

    async def _ask_replicated(self, *commands: tuple[str | bytes | int, ...]) -> Any:
        """The answer to the first, once a replica that keeps up has all that Redis had at the last write of them."""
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
        return bool(await self._ask("EVAL", script, 2, _STATE, _LOG, *arguments))

    async def _ask(self, *command: str | bytes | int) -> Any:
        return await self._result(self._redis.execute_command(*command))  # type: ignore[no-untyped-call]

    async def _result(self, answer: Awaitable[Any]) -> Any:
        """Raises Away, InputOutput."""
        try:
            with staying_cancelled():  # redis-py sends within asyncio.wait_for
                return await answer
        except (AuthenticationError, AuthorizationError, NoPermissionError) as error:
            raise InputOutput(f"Redis refuses this namenode: {error}") from error
        except (RedisError, OSError) as error:  # also while it loads its file, is out of memory, or was made a replica
            if isinstance(error, ResponseError):
                # The URL may lead to a new primary by now. Redis 6.2 reports READONLY in a script as a generic error.
                await self._redis.connection_pool.disconnect(inuse_connections=False)
            raise Away(str(error) or repr(error)) from error


def _seat_of(found: dict[bytes, bytes]) -> Seat | None:
    """Raises InputOutput."""
    if not found:
        return None
    try:
        checkpoint = found[b"checkpoint"]
        return Seat(
            found[b"log"].decode(),
            int(found[b"epoch"]),
            int(found[b"beat"]),
            found[b"url"].decode(),
            int(found[b"number"]),
            found[b"chain"],
            msgspec.json.decode(checkpoint, type=Checkpoint) if checkpoint else None,
        )
    except (KeyError, ValueError) as error:
        raise InputOutput(f"{_STATE} in Redis is none of ours: {error!r}") from error


def _text(value: bytes | str) -> str:
    return value.decode() if isinstance(value, bytes) else value
