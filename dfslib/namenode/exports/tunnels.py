"""Reverse tunnels to exporters that the namenode cannot reach (wire/exporters.py).

The exporter opens each tunnel on request. Callers use `session` with the URL from `url_of`, as for any HTTP server.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from random import Random
from typing import Final, NamedTuple

import aiohttp
from aiohttp import web
from aiohttp.client_proto import ResponseHandler

from dfslib.errors import ExporterAway, InvalidArgument, Unavailable, Unproven
from dfslib.model import NodeId
from dfslib.runtime.connections import CONNECTIONS
from dfslib.security.keys import mac
from dfslib.transfer.peer_session import Credentials, open_peer_session
from dfslib.transfer.websockets import PIECE_MAX, carry_stream
from dfslib.wire import routes
from dfslib.wire.exporters import CALL_S, LINES_MAX

_SECRET_BYTES: Final = 16


@dataclass
class _Relayed:
    """The tunnels of one relayed exporter. `unsent` holds the tickets that it has not received yet."""

    node: NodeId
    unsent: list[str] = field(default_factory=list)
    is_wanted: asyncio.Event = field(default_factory=asyncio.Event)
    tunnels: set[asyncio.Transport] = field(default_factory=set)


class _Call(NamedTuple):
    """A pending tunnel request. `answered` resolves to the requester's socket."""

    relayed: _Relayed
    answered: asyncio.Future[socket.socket]


class Tunnels:
    """The tunnels to all relayed exporters. Create and close it on the event loop."""

    def __init__(self, credentials: Credentials, chance: Random, is_online: Callable[[NodeId], bool]) -> None:
        self._chance = chance
        self._is_online = is_online
        self._key = b""
        self._exporters: dict[str, _Relayed] = {}
        """By URL."""
        self._calls: dict[str, _Call] = {}
        """By ticket."""
        self.session: Final = open_peer_session(credentials, connector=_Connector(self._connect))

    def url_of(self, node: NodeId) -> str:
        """Return the URL of an exporter for `session`. It is unguessable, so no other exporter can claim it."""
        self._key = self._key or self._chance.randbytes(_SECRET_BYTES)
        url = f"http://{mac(self._key, 'line', node)[:_SECRET_BYTES].hex()}.invalid"
        self._exporters.setdefault(url, _Relayed(node))
        return url

    async def wanted(self, url: str) -> None:
        """Wait until the exporter at `url` has new tickets or is disconnected."""
        if (relayed := self._exporters.get(url)) is not None:
            await relayed.is_wanted.wait()

    def tickets(self, url: str) -> list[str]:
        """Return and clear the unsent tickets of the exporter at `url`, one for each tunnel to open."""
        relayed = self._exporters.get(url)
        if relayed is None:
            return []
        relayed.is_wanted.clear()
        unsent, relayed.unsent = relayed.unsent, []
        return unsent

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Accept an exporter's tunnel and carry it until it closes. Raises Unproven, InvalidArgument or Unavailable."""
        ticket, transport = request.query.get(routes.PASS, ""), request.transport
        far = web.WebSocketResponse(max_msg_size=PIECE_MAX, compress=False)
        if ticket not in self._calls or self._calls[ticket].answered.done():
            raise Unproven("the exporter's tunnel ticket is unknown or has expired")
        if transport is None or not far.can_prepare(request).ok:
            raise InvalidArgument("a tunnel must be opened as a WebSocket")
        relayed, answered = self._calls.pop(ticket)
        with ExitStack() as stack:
            try:
                stack.enter_context(request.app[CONNECTIONS].counting(2))
            except Unavailable:
                answered.set_exception(ExporterAway("the namenode has too many connections to relay one more"))
                raise
            near, asking = socket.socketpair()
            stack.enter_context(near)
            answered.set_result(asking)
            relayed.tunnels.add(transport)
            stack.callback(relayed.tunnels.discard, transport)
            await far.prepare(request)
            await carry_stream(far, near)
        return far

    async def run_once(self) -> None:
        """Close the tunnels of offline exporters, since a silent connection raises no error."""
        for url in [url for url, relayed in self._exporters.items() if not self._is_online(relayed.node)]:
            self._cut(url)

    def cut_all(self) -> None:
        """Close all tunnels, because the namenode is stopping."""
        for url in list(self._exporters):
            self._cut(url)

    async def close(self) -> None:
        await self.session.close()

    def _cut(self, url: str) -> None:
        relayed = self._exporters.pop(url)
        relayed.is_wanted.set()
        for call in self._calls.values():
            if call.relayed is relayed and not call.answered.done():
                call.answered.set_exception(ExporterAway("the machine that exports these files is offline"))
        for tunnel in list(relayed.tunnels):
            tunnel.abort()

    async def _connect(self, url: str) -> socket.socket:
        """Request a tunnel and return its socket. Raises ExporterAway."""
        relayed = self._exporters.get(url)
        if relayed is None:
            raise ExporterAway("the machine that exports these files is offline")
        answered: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()
        try:
            return await self._call(_Call(relayed, answered))
        except BaseException:
            if answered.done() and not answered.cancelled() and answered.exception() is None:  # it arrived just now
                answered.result().close()
            raise

    async def _call(self, call: _Call) -> socket.socket:
        relayed, ticket = call.relayed, self._chance.randbytes(_SECRET_BYTES).hex()
        self._calls[ticket] = call
        relayed.unsent.append(ticket)
        relayed.is_wanted.set()
        try:
            async with asyncio.timeout(CALL_S):
                return await call.answered
        except TimeoutError:
            raise ExporterAway("the relayed exporter did not open a connection in time: check its log") from None
        finally:
            with suppress(ValueError):  # already sent
                relayed.unsent.remove(ticket)
            self._calls.pop(ticket, None)


class _Connector(aiohttp.BaseConnector):
    """A connector like aiohttp's UnixConnector that gets its sockets from `connect`. Idle ones are reused."""

    def __init__(self, connect: Callable[[str], Awaitable[socket.socket]]) -> None:
        super().__init__(limit=0, limit_per_host=LINES_MAX)
        self._socket_to = connect

    async def _create_connection(self, req: aiohttp.ClientRequest, *_: object, **__: object) -> ResponseHandler:
        """Open a connection through a tunnel. Despite its underscore, aiohttp documents this method for subclasses."""
        loop = asyncio.get_running_loop()
        made = await self._socket_to(f"http://{req.url.host}")
        return (await loop.create_connection(lambda: ResponseHandler(loop), sock=made))[1]
