"""The connections of a server: as many as it has descriptors for, beside its files and what it asks others.

Where one more comes, the one that has asked for nothing for longest gives way: so neither clients that keep connections
without use, nor heads of requests that never end, keep a server from those who want something.
"""

from __future__ import annotations

import asyncio
import logging
import resource
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

from aiohttp import web

from dfslib.errors import Unavailable
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.server")

_FILES_WANTED: Final = 1 << 16
"""Descriptors that a server asks for: of thousands of mounts, each of which has some connections."""
_RESERVE: Final = 2048
"""Half of all where there are few. For files, of which a datanode keeps 256 open beside those that it writes, for
connections to others, and for as many new ones as are taken in one turn before any is closed for them."""
_TELL_EVERY_S: Final = 60.0


def descriptors() -> int:
    """How many the process may have, after it has asked for what it is allowed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _FILES_WANTED if hard == resource.RLIM_INFINITY else min(_FILES_WANTED, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return max(soft, wanted)


def tell_seldom_of_failed_accepts(loop: asyncio.AbstractEventLoop) -> None:
    """Without a free descriptor asyncio logs a traceback for each place of the backlog, and more in each second."""
    told_s = -_TELL_EVERY_S

    def tell(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        nonlocal told_s
        if not context["message"].startswith("socket.accept()"):
            loop.default_exception_handler(context)
        elif loop.time() - told_s > _TELL_EVERY_S:
            told_s = loop.time()
            log.warning(event("no connection can be taken", reason=context["exception"].strerror))

    loop.set_exception_handler(tell)


class Connections:
    def __init__(self, most: int) -> None:
        """`most`: see `for_descriptors`."""
        self.most = most
        self._idle: OrderedDict[asyncio.Transport, None] = OrderedDict()
        """Those without a request under way, as far as the framework knows, the one heard of last at the end."""
        self.busy: set[asyncio.Transport] = set()
        self._others = 0
        """Descriptors that count as connections."""
        self._told_s = -_TELL_EVERY_S

    @classmethod
    def for_descriptors(cls, count: int) -> Connections:
        return cls(count - min(_RESERVE, count // 2))

    def __len__(self) -> int:
        return len(self._idle) + len(self.busy) + self._others

    def front(self, inner: asyncio.Protocol) -> asyncio.Protocol:
        """What stands before a connection's protocol."""
        return _Counted(inner, self)

    @property
    def middleware(self) -> Callable[..., Awaitable[web.StreamResponse]]:
        """Tells of requests that are under way; to be the first of an application."""

        @web.middleware
        async def under_way(
            request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
        ) -> web.StreamResponse:
            transport = request.transport
            if transport is None or transport not in self._idle:
                return await handler(request)
            del self._idle[transport]
            self.busy.add(transport)
            try:
                return await handler(request)
            finally:
                if transport in self.busy:
                    self.busy.remove(transport)
                    self._idle[transport] = None

        return under_way

    def opened(self, transport: asyncio.Transport) -> None:
        if self._make_room(1):
            self._idle[transport] = None
        else:
            transport.abort()

    @contextmanager
    def counting(self, count: int) -> Iterator[None]:
        """Inside, a request has so many descriptors beside its connection's. Raises Unavailable without room."""
        if not self._make_room(count):
            raise Unavailable("the server has too many connections")
        self._others += count
        try:
            yield
        finally:
            self._others -= count

    def _make_room(self, count: int) -> bool:
        """Whether there is room for so many more, once those without a request have given way."""
        while len(self) + count > self.most:
            given_up = next(iter(self._idle), None)
            self._tell()
            if given_up is None:
                return False
            self.closed(given_up)
            given_up.abort()
        return True

    def _tell(self) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s - self._told_s > _TELL_EVERY_S:
            self._told_s = now_s
            log.warning(event("too many connections", open=len(self), action="those without a request are closed"))

    def heard(self, transport: asyncio.Transport) -> None:
        if transport in self._idle:
            self._idle.move_to_end(transport)

    def closed(self, transport: asyncio.Transport) -> None:
        self._idle.pop(transport, None)
        self.busy.discard(transport)


CONNECTIONS: Final = web.AppKey("connections", Connections)
"""Of the server that runs an application."""


class _Counted(asyncio.Protocol):
    def __init__(self, inner: asyncio.Protocol, connections: Connections) -> None:
        self._inner = inner
        self._connections = connections

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is none by its class
        self._inner.connection_made(transport)
        self._connections.opened(self._transport)

    def data_received(self, data: bytes) -> None:
        self._connections.heard(self._transport)
        self._inner.data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.closed(self._transport)
        self._inner.connection_lost(exc)

    def eof_received(self) -> bool | None:
        return self._inner.eof_received()

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()
