"""Connections to exporters that nobody reaches: each is a line that the exporter has made (wire/exporters.py).

Whoever asks such an exporter takes `session` and the URL that `url_of` gives, and speaks HTTP as to any other.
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
class _Party:
    """One exporter. `untold`: tickets that it does not know yet."""

    node: NodeId
    untold: list[str] = field(default_factory=list)
    is_wanted: asyncio.Event = field(default_factory=asyncio.Event)
    lines: set[asyncio.Transport] = field(default_factory=set)


class _Call(NamedTuple):
    """Somebody waits for a line, and is `answered` the socket at which he speaks."""

    party: _Party
    answered: asyncio.Future[socket.socket]


class Lines:
    """To be made and closed in the event loop."""

    def __init__(self, credentials: Credentials, chance: Random, is_there: Callable[[NodeId], bool]) -> None:
        self._chance = chance
        self._is_there = is_there
        self._key = b""
        self._parties: dict[str, _Party] = {}
        """By their URLs."""
        self._calls: dict[str, _Call] = {}
        """By their tickets."""
        self.session: Final = open_peer_session(credentials, connector=_Connector(self._connect))

    def url_of(self, node: NodeId) -> str:
        """Where `session` finds an exporter for as long as it is there. No other one can guess it, and claim it."""
        self._key = self._key or self._chance.randbytes(_SECRET_BYTES)
        url = f"http://{mac(self._key, 'line', node)[:_SECRET_BYTES].hex()}.invalid"
        self._parties.setdefault(url, _Party(node))
        return url

    async def wanted(self, url: str) -> None:
        """Return when there are `tickets` for it, or it is cut off."""
        if (party := self._parties.get(url)) is not None:
            await party.is_wanted.wait()

    def tickets(self, url: str) -> list[str]:
        """For the lines that it is to make; each is told once."""
        party = self._parties.get(url)
        if party is None:
            return []
        party.is_wanted.clear()
        untold, party.untold = party.untold, []
        return untold

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """The handler of an exporter's call; returns when the line ends. Raises Unproven, InvalidArgument,
        Unavailable."""
        ticket, transport = request.query.get(routes.PASS, ""), request.transport
        far = web.WebSocketResponse(max_msg_size=PIECE_MAX, compress=False)
        if ticket not in self._calls or self._calls[ticket].answered.done():
            raise Unproven("this is for exporters that the namenode has asked to call, at once")
        if transport is None or not far.can_prepare(request).ok:
            raise InvalidArgument("a line is a WebSocket")
        party, answered = self._calls.pop(ticket)
        with ExitStack() as stack:
            try:
                stack.enter_context(request.app[CONNECTIONS].counting(2))
            except Unavailable:
                answered.set_exception(ExporterAway("the namenode has too many connections to relay one more"))
                raise
            near, asking = socket.socketpair()
            stack.enter_context(near)
            answered.set_result(asking)
            party.lines.add(transport)
            stack.callback(party.lines.discard, transport)
            await far.prepare(request)
            await carry_stream(far, near)
        return far

    async def run_once(self) -> None:
        """Cut off exporters that are away: a line that has fallen silent tells nobody."""
        for url in [url for url, party in self._parties.items() if not self._is_there(party.node)]:
            self._cut(url)

    def cut_all(self) -> None:
        """The namenode is stopping."""
        for url in list(self._parties):
            self._cut(url)

    async def close(self) -> None:
        await self.session.close()

    def _cut(self, url: str) -> None:
        party = self._parties.pop(url)
        party.is_wanted.set()
        for call in self._calls.values():
            if call.party is party and not call.answered.done():
                call.answered.set_exception(ExporterAway("the machine that has these files is away"))
        for line in list(party.lines):
            line.abort()

    async def _connect(self, url: str) -> socket.socket:
        """Raises ExporterAway."""
        party = self._parties.get(url)
        if party is None:
            raise ExporterAway("the machine that has these files is away")
        answered: asyncio.Future[socket.socket] = asyncio.get_running_loop().create_future()
        try:
            return await self._call(_Call(party, answered))
        except BaseException:
            if answered.done() and not answered.cancelled() and answered.exception() is None:  # in the same moment
                answered.result().close()
            raise

    async def _call(self, call: _Call) -> socket.socket:
        party, ticket = call.party, self._chance.randbytes(_SECRET_BYTES).hex()
        self._calls[ticket] = call
        party.untold.append(ticket)
        party.is_wanted.set()
        try:
            async with asyncio.timeout(CALL_S):
                return await call.answered
        except TimeoutError:
            raise ExporterAway("the machine that has these files does not call back: its log may tell why") from None
        finally:
            with suppress(ValueError):  # it was told
                party.untold.remove(ticket)
            self._calls.pop(ticket, None)


class _Connector(aiohttp.BaseConnector):
    """As aiohttp's UnixConnector, of sockets that `connect` gives for a URL. Idle ones are used again for a while."""

    def __init__(self, connect: Callable[[str], Awaitable[socket.socket]]) -> None:
        super().__init__(limit=0, limit_per_host=LINES_MAX)
        self._socket_to = connect

    async def _create_connection(self, req: aiohttp.ClientRequest, *_: object, **__: object) -> ResponseHandler:
        """The method that aiohttp's reference documents for subclasses, despite its underscore."""
        loop = asyncio.get_running_loop()
        made = await self._socket_to(f"http://{req.url.host}")
        return (await loop.create_connection(lambda: ResponseHandler(loop), sock=made))[1]
