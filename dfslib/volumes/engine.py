"""This host's Docker engine: decides whether it is dead, and makes it discover the plugin.

The engine is the `dockerd` process that requests mounts. Its socket is never polled: with socket activation, a
connection would start an engine that the operator has just stopped.
"""

from __future__ import annotations

import asyncio
import enum
import json
from collections.abc import Callable
from http import HTTPStatus
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import urlencode

import aiohttp
import msgspec

from dfslib.errors import Unavailable
from dfslib.runtime.clocks import Clock
from dfslib.volumes.processes import Process, find_process, process_ids
from dfslib.wire.undecodable import UNDECODABLE

ENGINE_NAME: Final = "dockerd"
DEAD_AFTER_S: Final = 10.0
"""Swarm gives a silent host 15 s or more, so the volume is free when the replacement asks for it."""
_PING_S: Final = 2.0
_LIST_S: Final = 30.0
_PING_VALID_S: Final = 5.0
"""How long an unanswered ping counts. Pings follow each other more closely while another host waits."""

T = TypeVar("T")


class Ping(enum.Enum):
    """`SILENT`: the socket accepts connections and does not answer, as while the engine hangs or starts."""

    ANSWERED = enum.auto()
    SILENT = enum.auto()
    ABSENT = enum.auto()


async def ping(socket: Path) -> Ping:
    """Check whether an engine's socket answers."""
    return (await _get(socket, "/_ping", _PING_S))[0]


async def _get(socket: Path, route: str, timeout_s: float) -> tuple[Ping, bytes]:
    """Return the outcome of a request, and the body of its answer."""
    try:
        return Ping.ANSWERED, (await _request(socket, "GET", route, timeout_s))[1]
    except TimeoutError:
        return Ping.SILENT, b""
    except (OSError, aiohttp.ClientError):
        return Ping.ABSENT, b""


async def call_engine(socket: Path, method: str, route: str, timeout_s: float) -> tuple[int, bytes]:
    """Send a request if an engine is running, and return the status and body of its answer. Raises Unavailable."""
    if not await asyncio.to_thread(_find_engines):
        raise Unavailable("the Docker engine is not running")
    try:
        return await _request(socket, method, route, timeout_s)
    except (OSError, aiohttp.ClientError) as error:
        raise Unavailable(f"the Docker engine at {socket} does not answer") from error


async def get_json(socket: Path, route: str, kind: type[T], timeout_s: float = _LIST_S) -> T | None:
    """Return a running engine's answer, or None if there is no such object. Raises Unavailable."""
    status, body = await call_engine(socket, "GET", route, timeout_s)
    if status == HTTPStatus.NOT_FOUND:
        return None
    try:
        return msgspec.json.decode(body, type=kind)
    except UNDECODABLE as error:
        raise Unavailable(f"unexpected answer from the Docker engine (status {status}): {error}") from None


async def _request(socket: Path, method: str, route: str, timeout_s: float) -> tuple[int, bytes]:
    async with (
        asyncio.timeout(timeout_s),
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(socket))) as session,
        session.request(method, f"http://docker{route}", allow_redirects=False) as answer,
    ):
        return answer.status, await answer.read()


class Introduction:
    """Makes each new engine list its volumes, which is when Docker searches for plugins.

    Until then Swarm believes that the host lacks the driver, and starts no task with a DFS volume there.
    `on_introduced` is called when a new engine has answered, and so has tried to start its containers.
    """

    def __init__(self, socket: Path, on_introduced: Callable[[], None] = lambda: None) -> None:
        self._socket = socket
        self._on_introduced = on_introduced
        self._introduced: list[Process] = []

    async def run_once(self) -> None:
        if self._introduced and all(engine.is_running() for engine in self._introduced):
            return
        engines = await asyncio.to_thread(_find_engines)
        if engines and (await _get(self._socket, "/volumes", _LIST_S))[0] is Ping.ANSWERED:
            self._introduced = engines
            self._on_introduced()


def _find_engines() -> list[Process]:
    return [one for one in map(find_process, process_ids()) if one is not None and one.name == ENGINE_NAME]


class Engine:
    """The engine that listens at `socket`. It is never dead until it has requested a mount."""

    def __init__(self, socket: Path, clock: Clock) -> None:
        self._socket = socket
        self._clock = clock
        self._process: Process | None = None
        self._alive_at_s = 0.0
        self._silent_at_s = float("-inf")

    def called(self, process: Process) -> None:
        """Record a request from the engine's process."""
        self._process = process
        self._alive_at_s = self._clock.monotonic_s()

    def observe(self) -> None:
        """Note that the engine is alive if its process runs and no recent ping went unanswered. Call it often."""
        now_s = self._clock.monotonic_s()
        if self._process is not None and now_s - self._silent_at_s > _PING_VALID_S and self._process.is_running():
            self._alive_at_s = now_s

    async def runs_nothing_on(self, volume: str) -> bool:
        """Return whether the engine confirms that no running or paused container has the volume."""
        query = urlencode({"filters": json.dumps({"volume": [volume]})})
        _, body = await _get(self._socket, f"/containers/json?{query}", _PING_S)
        return body.strip() == b"[]"

    async def is_dead(self) -> bool:
        """Return whether the engine has been gone or hanging for DEAD_AFTER_S, and no new one answers in its place.

        A running engine without a socket is alive: it is stopping its containers, or the socket's path is wrong.
        """
        if self._process is None:
            return False
        result = await ping(self._socket)
        now_s = self._clock.monotonic_s()
        self._silent_at_s = now_s if result is Ping.SILENT else float("-inf")
        if result is Ping.ANSWERED:
            self._alive_at_s = now_s
        self.observe()
        return now_s - self._alive_at_s >= DEAD_AFTER_S
