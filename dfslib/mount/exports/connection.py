"""A mount's connection to one exporter (wire/exports.py), reopened when it breaks.

Programs do not wait for an unreachable exporter: they get EIO, and reconnecting pauses briefly. Locks outlive a
connection by some seconds, so while any are held the mount reconnects at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final

import aiohttp
from aiohttp import WSCloseCode, WSMsgType

from dfslib.errors import DfsError, ExporterAway, LockLost, from_code
from dfslib.model import InodeId
from dfslib.mount.exports.locks import ExporterLocks
from dfslib.mount.exports.short_reads import Answered, ShortReads
from dfslib.runtime.clocks import Clock
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.wire import exports as wire
from dfslib.wire import routes
from dfslib.wire.servers import UNREACHED
from dfslib.wire.undecodable import UNDECODABLE

_CONNECT_S: Final = 2.0
_HEARTBEAT_S: Final = 5.0
_REQUEST_TIMEOUT_S: Final = 30.0
"""The timeout of a request, long enough for a busy disk. The heartbeat detects a dead machine sooner."""
_RECONNECT_PAUSE_S: Final = 1.0
_ATTEMPTS: Final = 2
_GONE_S: Final = 60.0


class _Disconnected(Exception):
    """The connection closed before the reply arrived."""


_Ended = Callable[[wire.Result | DfsError | _Disconnected], None]


class ExporterConnection:
    def __init__(
        self,
        address: Callable[[], Awaitable[str]],
        session: PeerSession,
        tasks: Tasks,
        chance: Random,
        clock: Clock,
        when_lost: Callable[[set[InodeId]], None],
        when_changed: Callable[[wire.Changed], None],
        when_revoked: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the connection without opening it.

        - `address` returns the exporter's current signed URL, or raises DfsError.
        - `when_lost` receives the inodes whose locks were lost.
        - `when_changed` receives the exporter's change notifications, and one for everything when the connection
          closes.
        - `when_revoked` is called if the exporter closes it because the token has ended or its rights have changed.
        """
        self._loop = asyncio.get_running_loop()
        self._address = address
        self._session = session
        self._tasks = tasks
        self._chance = chance
        self._monotonic_s = clock.monotonic_s
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        self._when_changed = when_changed
        self._when_revoked = when_revoked
        self._waiting: dict[int, tuple[float, _Ended]] = {}
        """The deadline and callback of each pending request, oldest first."""
        self._timer: asyncio.TimerHandle | None = None
        self._has_asks = asyncio.Event()
        self._to_send: list[wire.Ask] = []
        self._number = 0
        self._name = chance.randbytes(16).hex()
        """The client id under which the exporter keeps this mount's locks."""
        self.locks: Final = ExporterLocks(self.ask, tasks, when_lost)
        self.short_reads: Final = ShortReads(self.begin)
        self._connect_lock = asyncio.Lock()
        self._away: tuple[float, str] = (0.0, "")
        """The time until which not to reconnect, and the reason."""

    async def ask(self, operation: wire.Operation, require: Callable[[], object] = lambda: None) -> wire.Result:
        """Send a request and return its result, retrying once if the connection breaks.

        `require` is called before each attempt. Raises its errors, the exporter's errors, or ExporterAway.
        """
        request = self._chance.randbytes(16).hex() if isinstance(operation, wire.Change) else ""
        reason = ""
        for _ in range(_ATTEMPTS):
            if self._socket is None or self._socket.closed:
                await self._connected()
            require()
            answer: asyncio.Future[wire.Result] = asyncio.get_running_loop().create_future()
            number = self._send(operation, partial(_settle, answer), request)
            try:
                return await answer
            except _Disconnected as error:
                reason = str(error)
            finally:
                self._waiting.pop(number, None)
        raise ExporterAway(f"lost the connection to the exporter: {reason}")

    def begin(self, operation: wire.Operation, answered: Answered) -> None:
        """Send a request without a task and without retries. `answered` is called after this returns."""
        socket = self._socket
        if socket is None or socket.closed:
            asyncio.get_running_loop().call_soon(answered, ExporterAway("not connected to the exporter"))
            return

        def end(found: wire.Result | DfsError | _Disconnected) -> None:
            answered(ExporterAway(str(found)) if isinstance(found, _Disconnected) else found)

        self._send(operation, end)

    def _send(self, operation: wire.Operation, answered: _Ended, request: str = "") -> int:
        """Queue a request and return its number. Requests from one iteration of the event loop are sent together."""
        self._number += 1
        self._waiting[self._number] = self._loop.time() + _REQUEST_TIMEOUT_S, answered
        if self._timer is None:
            self._time_out_requests()
        self._to_send.append(wire.Ask(self._number, operation, request))
        self._has_asks.set()
        return self._number

    def _time_out_requests(self) -> None:
        """Fail the requests that have timed out, and set the shared timer for the next deadline."""
        while self._waiting:
            number, (until_s, _) = next(iter(self._waiting.items()))
            if self._loop.time() < until_s:
                self._timer = self._loop.call_at(until_s, self._time_out_requests)
                return
            self._end(number, ExporterAway(f"the exporter did not respond within {_REQUEST_TIMEOUT_S:g} s"))
        self._timer = None

    async def _send_all(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Send queued requests for as long as `socket` is the current connection."""
        with suppress(ConnectionError):  # `_receive` then ends and fails the pending requests
            while True:
                await self._has_asks.wait()
                if self._socket is not socket:
                    return
                self._has_asks.clear()
                asks, self._to_send = self._to_send, []
                for frame in _frames(asks):
                    await socket.send_bytes(wire.encode(frame))

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._socket is not None:
            await self._socket.close()

    async def _connected(self) -> None:
        """Connect if not connected. Raises ExporterAway or the errors of `address`."""
        async with self._connect_lock:
            if self._socket is not None and not self._socket.closed:
                return
            until_s, reason = self._away
            if self._monotonic_s() < until_s:
                raise ExporterAway(reason)
            try:
                socket = await self._connect(await self._address())
            except ExporterAway as error:
                self._away = self._monotonic_s() + _RECONNECT_PAUSE_S, error.message
                raise
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                text = f"cannot reach the exporter: {why_no_answer(error)}; {UNREACHED}"
                self._away = self._monotonic_s() + _RECONNECT_PAUSE_S, text
                raise ExporterAway(text) from error
            self._socket, self._to_send = socket, []  # an unsent write may have lost its lock by now
            self._tasks.spawn(self._receive(socket), "exporter's answers")

    async def _connect(self, url: str) -> aiohttp.ClientWebSocketResponse:
        url += f"{'&' if '?' in url else '?'}{routes.CLIENT}={self._name}"
        async with asyncio.timeout(_CONNECT_S):
            if self.locks.are_held:
                try:
                    return await self._open(f"{url}&{routes.HOLDS}=1")
                except aiohttp.WSServerHandshakeError as error:
                    if error.status != LockLost.http_status:
                        raise
                self.locks.lose()
            return await self._open(url)

    async def _open(self, url: str) -> aiohttp.ClientWebSocketResponse:
        return await self._session.ws_connect(url, heartbeat=_HEARTBEAT_S, max_msg_size=wire.FRAME_MAX, compress=0)

    async def _reconnect(self) -> None:
        """Reconnect while locks are held. After _GONE_S the exporter has released them, so they are marked as lost."""
        until_s = self._monotonic_s() + _GONE_S
        while self.locks.are_held and self._socket is None:
            try:
                await self._connected()
            except DfsError:
                if self._monotonic_s() > until_s:
                    self.locks.lose()
                await asyncio.sleep(_RECONNECT_PAUSE_S)

    async def _receive(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Dispatch messages until the connection closes or sends an invalid one, then fail the pending requests."""
        reason = "it was closed"
        sending = self._tasks.spawn(self._send_all(socket), "exporter requests")
        try:
            while (message := await socket.receive()).type is WSMsgType.BINARY:
                for said in wire.decode_said(message.data):
                    self._take(said)
            if message.type is WSMsgType.CLOSE and message.data == WSCloseCode.POLICY_VIOLATION:
                self._when_revoked()
        except UNDECODABLE as error:
            reason = f"cannot decode its reply: {error}"
        finally:
            sending.cancel()
            if self._socket is socket:
                self._socket, self._to_send = None, []
                for number in list(self._waiting):
                    self._end(number, _Disconnected(reason))
                self._when_changed(wire.Changed(InodeId(0)))
                self._tasks.spawn(self._reconnect(), "exporter's locks")
            await socket.close()

    def _take(self, said: wire.Said) -> None:
        if isinstance(said, wire.Changed):
            self._when_changed(said)
        elif isinstance(said, wire.ExportAnswer):
            self._end(said.number, said.result)
        else:
            self._end(said.number, from_code(said.error, said.message))

    def _end(self, number: int, found: wire.Result | DfsError | _Disconnected) -> None:
        if (waiting := self._waiting.pop(number, None)) is not None:  # otherwise it timed out or was cancelled
            _, answered = waiting
            answered(found)


def _frames(asks: list[wire.Ask]) -> list[list[wire.Ask]]:
    """Group requests into frames: the small ones together, then one frame for each write."""
    if len(asks) == 1:
        return [asks]
    short = [ask for ask in asks if not isinstance(ask.operation, wire.Write)]
    together = [short[at : at + wire.ASKS_MAX] for at in range(0, len(short), wire.ASKS_MAX)]
    return [*together, *([ask] for ask in asks if isinstance(ask.operation, wire.Write))]


def _settle(answer: asyncio.Future[wire.Result], found: wire.Result | DfsError | _Disconnected) -> None:
    if answer.done():  # the caller was cancelled
        return
    if isinstance(found, DfsError | _Disconnected):
        answer.set_exception(found)
    else:
        answer.set_result(found)
