"""Pools of kept connections, with patience for sending, and without faith in halves of answers.

urllib3 sends a body with the timeout that it connects with. That one is short; a namenode, though, may take
nothing for as long as a datanode that stalls holds it up. And http.client takes the end of the connection for the
end of an answer's headers: a size would be believed that lacks its last digits. No cookies, no proxies, no `.netrc`.
"""

from __future__ import annotations

import http.client
import io
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

import msgspec
from urllib3 import HTTPConnectionPool, HTTPSConnectionPool, PoolManager
from urllib3.connection import HTTPConnection, HTTPSConnection

from dfslib.runtime.tls import ClientTls

POOL_CONNECTIONS: Final = 32
"""Connections kept to each server; more threads than this work too, and then open one each time."""
SEND_TIMEOUT_S: Final = 30.0
"""For one piece of a body. Longer than DFS_STALL_TIMEOUT (10 s), in which a datanode that stalls is given up."""
QUIET_S: Final = 1.5
"""So long a server of several may be silent before it is asked for a sign of life, and so long that is waited for."""
_LAST_LOOK_S: Final = 0.01
"""The answer may have come while a sign of life was waited for."""
IS_ALIVE: Final[ContextVar[Callable[[], bool] | None]] = ContextVar("is_alive", default=None)
"""Asks for that sign, until the head of an answer is there; None where the server is waited for in any case. urllib3
hands nothing of a request's own down to its connection."""


class Response(msgspec.Struct, frozen=True):
    """An answer whose body is unread. `raw` has urllib3's `read(count, decode_content=False)` and `close()`."""

    status_code: int
    headers: Mapping[str, str]
    raw: Any

    def close(self) -> None:
        """The connection is kept where all was read."""
        self.raw.close()


class _Lines:
    """The lines of an answer's head; that it ends before the empty one is an error."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._any = False

    def readline(self, limit: int = -1) -> bytes:
        line: bytes = self._stream.readline(limit)
        if not line.endswith(b"\n") and (line or self._any) and len(line) != limit:
            raise http.client.RemoteDisconnected("the connection ended in the head of the answer")
        self._any = True
        return line

    def close(self) -> None:
        self._stream.close()


class _Watched(io.RawIOBase):
    """In the place of a socket's `file`, which reads nothing more after one timeout."""

    def __init__(self, socket: Any, file: Any) -> None:
        self._socket = socket
        self._file = file
        self._timeout_s: float = socket.gettimeout()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return _while_alive(self._socket, partial(self._socket.recv_into, buffer), self._timeout_s)

    def close(self) -> None:
        self._file.close()
        super().close()


class _Response(http.client.HTTPResponse):
    def __init__(self, socket: Any, *arguments: Any, **named: Any) -> None:
        super().__init__(socket, *arguments, **named)
        if IS_ALIVE.get() is not None:
            self.fp = io.BufferedReader(_Watched(socket, self.fp))

    def begin(self) -> None:
        stream = self.fp
        lines = _Lines(stream)
        self.fp = lines  # type: ignore[assignment]  # only these two methods are used before the body
        try:
            super().begin()
        finally:
            if self.fp is lines:  # type: ignore[comparison-overlap]  # else it was closed, there is no body
                self.fp = stream


class _Connection(HTTPConnection):
    response_class = _Response

    def send(self, data: Any) -> None:
        _send(self, data, super().send)


class _TlsConnection(HTTPSConnection):
    response_class = _Response

    def send(self, data: Any) -> None:
        _send(self, data, super().send)


def _send(connection: HTTPConnection, data: Any, send_all: Callable[[Any], None]) -> None:
    socket = connection.sock
    if socket is not None:  # else the headers are sent, and it connects now
        socket.settimeout(SEND_TIMEOUT_S)
    if socket is None or IS_ALIVE.get() is None:
        send_all(data)
        return
    rest = memoryview(data)
    while rest:
        rest = rest[_while_alive(socket, partial(socket.send, rest), SEND_TIMEOUT_S) :]


def _while_alive(socket: Any, call: Callable[[], int], timeout_s: float) -> int:
    """What a call of the socket gives. Raises TimeoutError after that time, or once there is no sign of life."""
    is_alive = IS_ALIVE.get()
    while is_alive is not None and timeout_s > QUIET_S:
        socket.settimeout(QUIET_S)
        with suppress(TimeoutError):
            return call()
        timeout_s = timeout_s - QUIET_S if is_alive() else _LAST_LOOK_S
    socket.settimeout(timeout_s)
    return call()


class _Pool(HTTPConnectionPool):
    ConnectionCls = _Connection


class _TlsPool(HTTPSConnectionPool):
    ConnectionCls = _TlsConnection


def new_pools(tls: ClientTls) -> PoolManager:
    """Without connections yet. Proxies named in the environment are not used."""

    def encrypted(host: str, port: int, **options: Any) -> _TlsPool:
        return _TlsPool(host, port, ssl_context=tls.context, **options)

    pools = PoolManager(num_pools=POOL_CONNECTIONS, maxsize=POOL_CONNECTIONS)
    pools.pool_classes_by_scheme = {"http": _Pool, "https": encrypted}  # type: ignore[dict-item]  # called, no more
    return pools
