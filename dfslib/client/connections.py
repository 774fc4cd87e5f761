"""Makes urllib3 connections detect hung servers and truncated headers, for which `requests` has no settings.

- http.client takes the end of the connection for the end of the headers, so it would accept a size without its last
  digits.
- urllib3 sends a body with the short connect timeout, but a namenode may read nothing while a datanode stalls.
- With several namenodes, one that hangs is left after seconds and not after the read timeout.

The guards act only inside `guarded`, so a pool that the user shares with other code behaves as before for that code.
"""

from __future__ import annotations

import http.client
import io
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import cache, partial
from typing import Any, Final

import msgspec

SEND_TIMEOUT_S: Final = 30.0
"""The timeout for sending one chunk. It exceeds DFS_STALL_TIMEOUT (10 s), after which a stalled datanode is dropped."""
QUIET_S: Final = 1.5
"""How long one of several servers may be silent before its health is checked, and the timeout of that check."""
_LAST_LOOK_S: Final = 0.01
"""The timeout of a last read after a failed health check, because the response may have arrived meanwhile."""
_IS_GUARDED: Final = ContextVar("is_guarded", default=False)
_IS_ALIVE: Final[ContextVar[Callable[[], bool] | None]] = ContextVar("is_alive", default=None)
"""Context variables, because neither library passes anything of a request down to its connection."""


@contextmanager
def guarded(pool: Any, is_alive: Callable[[], bool] | None) -> Iterator[None]:
    """Make requests inside the block detect a hung server and truncated response headers.

    `pool` is urllib3's connection pool, or None if the adapter has none. `is_alive` is a health check that runs while a
    silent server has not yet sent its headers; with None, the request waits for the full timeout.
    """
    if pool is not None:
        pool.ConnectionCls = _with_guards(pool.ConnectionCls)
    was_guarded, was_alive = _IS_GUARDED.set(True), _IS_ALIVE.set(is_alive)
    try:
        yield
    finally:
        _IS_ALIVE.reset(was_alive)
        _IS_GUARDED.reset(was_guarded)


class Response(msgspec.Struct, frozen=True):
    """A response with an unread body. `raw` has urllib3's `read(count, decode_content=False)` and `close()`."""

    status_code: int
    headers: Mapping[str, str]
    raw: Any

    def close(self) -> None:
        """Release the connection. It is reused only if the whole body was read."""
        self.raw.close()


class _Lines:
    """A reader of response headers that raises if the connection ends before the blank line."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._any = False

    def readline(self, limit: int = -1) -> bytes:
        line: bytes = self._stream.readline(limit)
        if not line.endswith(b"\n") and (line or self._any) and len(line) != limit:
            raise http.client.RemoteDisconnected("the connection closed inside the response headers")
        self._any = True
        return line

    def close(self) -> None:
        self._stream.close()


class _Watched(io.RawIOBase):
    """A socket reader that runs health checks on the server while it waits for data.

    It replaces the reader from `socket.makefile`, which is unusable after its first timeout.
    """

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
        if _IS_ALIVE.get() is not None:
            self.fp = io.BufferedReader(_Watched(socket, self.fp))

    def begin(self) -> None:
        if not _IS_GUARDED.get():
            super().begin()
            return
        stream = self.fp
        lines = _Lines(stream)
        self.fp = lines  # type: ignore[assignment]  # only these two methods are used before the body
        try:
            super().begin()
        finally:
            if self.fp is lines:  # type: ignore[comparison-overlap]  # else it was closed, there is no body
                self.fp = stream


@cache
def _with_guards(base: Any) -> Any:
    """Return a subclass of the urllib3 connection class `base` that detects hung servers and truncated headers.

    `base` may be a plain, TLS, SOCKS or user-defined connection class.
    """
    if getattr(base, "response_class", None) is not http.client.HTTPResponse:
        return base  # guarded already, or not built on http.client

    class Connection(base):  # type: ignore[misc]
        response_class = _Response

        def send(self, data: Any) -> None:
            _send(self.sock if _IS_GUARDED.get() else None, data, super().send)

    return Connection


def _send(socket: Any, data: Any, send_all: Callable[[Any], None]) -> None:
    if socket is not None:  # without a socket, this call connects and sends the headers
        socket.settimeout(SEND_TIMEOUT_S)
    if socket is None or _IS_ALIVE.get() is None:
        send_all(data)
        return
    rest = memoryview(data)
    while rest:
        rest = rest[_while_alive(socket, partial(socket.send, rest), SEND_TIMEOUT_S) :]


def _while_alive(socket: Any, call: Callable[[], int], timeout_s: float) -> int:
    """Run the socket operation `call`. Raises TimeoutError after `timeout_s` or a failed health check."""
    is_alive = _IS_ALIVE.get()
    while is_alive is not None and timeout_s > QUIET_S:
        socket.settimeout(QUIET_S)
        with suppress(TimeoutError):
            return call()
        timeout_s = timeout_s - QUIET_S if is_alive() else _LAST_LOOK_S
    socket.settimeout(timeout_s)
    return call()
