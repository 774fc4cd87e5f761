"""A `Transport` that sends through aiohttp in the running event loop (see suspending.py)."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from concurrent.futures import Future
from typing import Any, Final

import aiohttp
from yarl import URL

from dfslib.client.bodies import Payload, SourceFailed
from dfslib.client.connections import QUIET_S, Response
from dfslib.client.retrying import Timing
from dfslib.client.suspending import run, wait
from dfslib.client.transport import NoAnswer, T, Transport, WrongServer
from dfslib.runtime.shown_token import TokenSource
from dfslib.runtime.tls import why_no_tls
from dfslib.transfer.peer_session import tls_error_of, why_no_answer
from dfslib.wire.versions import Role

_KEPT_S: Final = 2.0
"""How long idle connections are kept. Short, because the servers behind a load balancer may change."""


class _Raw:
    """An aiohttp response body with urllib3's interface."""

    def __init__(self, response: aiohttp.ClientResponse, loop: asyncio.AbstractEventLoop) -> None:
        self._response = response
        self._loop = loop

    def read(self, count: int = -1, decode_content: bool = False) -> bytes:
        """Read up to `count` bytes. Raises OSError if the connection breaks."""
        assert not decode_content
        try:
            return wait(self._read(count), self._loop)
        except aiohttp.ClientError as error:
            raise ConnectionResetError(errno.ECONNRESET, str(error) or "the response ended early") from error

    async def _read(self, count: int) -> bytes:
        try:
            return await self._response.content.read(count)
        except BaseException:
            self._response.close()  # aiohttp keeps the connection if a read is cancelled
            raise

    def stream(self, count: int, decode_content: bool = False) -> Iterator[bytes]:
        """Yield the response body in chunks of up to `count` bytes, as they arrive."""
        while piece := self.read(count, decode_content):
            yield piece

    def close(self) -> None:
        self._response.release()


class _Sent(aiohttp.AsyncIterablePayload):
    """A streamed request body whose transfer can be aborted."""

    _transport: asyncio.Transport | None = None

    async def write_with_length(self, writer: Any, content_length: int | None) -> None:
        self._transport = writer.transport
        await super().write_with_length(writer, content_length)

    def give_up(self) -> None:
        """Abort the connection if part of the request body is still in its send buffer. Call this in the event loop.

        aiohttp keeps a connection open until its buffer is sent, which never happens if the server hangs.
        """
        if self._transport is not None and self._transport.get_write_buffer_size():
            self._transport.abort()


class AsyncTransport(Transport):
    """A transport bound to the event loop in which `begin` was last called."""

    def __init__(
        self,
        url: str,
        timeout_s: float = 30.0,
        timing: Timing | None = None,
        role: Role = Role.NAMENODE,
        token: TokenSource | None = None,
        session: None = None,
    ) -> None:
        super().__init__(url, timeout_s, timing or Timing(sleep=self._sleep), role, token)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._connections: aiohttp.ClientSession | None = None

    def begin(self) -> None:
        """Bind this transport to the running event loop, and open its aiohttp session. Call this before any request."""
        loop = asyncio.get_running_loop()
        if self._loop is not loop or self._connections is None or self._connections.closed:
            self._loop = loop
            self._connections = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, keepalive_timeout=_KEPT_S, ssl=self._tls.for_aiohttp),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
            )

    async def end(self) -> None:
        if self._connections is not None:
            await self._connections.close()

    def renew_connections(self) -> None:
        """Do nothing. This transport's idle connections expire quickly, so they need no explicit renewal."""

    def blocking(self) -> Transport:
        return Transport(",".join(self.urls), self.timeout_s, token=self._given_token)

    def _blocking(self, function: Callable[[], T]) -> T:
        assert self._loop is not None
        return wait(asyncio.to_thread(function), self._loop)

    def start(self, function: Callable[[], T]) -> Future[T]:
        assert self._loop is not None
        return asyncio.run_coroutine_threadsafe(run(function), self._loop)

    def result(self, future: Future[T]) -> T:
        async def outcome() -> T:
            wrapped = asyncio.wrap_future(future)
            wrapped.add_done_callback(lambda done: done.cancelled() or done.exception())  # asyncio logs an unread one
            return await asyncio.shield(wrapped)  # cancelling must not affect its other users

        assert self._loop is not None
        return wait(outcome(), self._loop)

    def _sleep(self, seconds: float) -> None:
        assert self._loop is not None
        wait(asyncio.sleep(seconds), self._loop)

    def _send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Payload | None,
        answer_timeout_s: float,
        watched: str | None = None,
    ) -> Response:
        assert self._loop is not None
        assert self._connections is not None
        connect_s = self._connect_s(answer_timeout_s)
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=connect_s, sock_read=answer_timeout_s)
        data = _Sent(_pieces(body)) if body is not None and body.size != 0 else None
        request = self._connections.request(
            method, URL(url, encoded=True), headers=headers, data=data, allow_redirects=False, timeout=timeout
        )
        try:
            answer = wait(request if watched is None else self._while_alive(request, watched), self._loop)
        except BaseException as error:
            if data is not None:  # also when cancelled: the rest of a buffered body would still be stored
                self._loop.call_soon_threadsafe(data.give_up)
            if not isinstance(error, aiohttp.ClientError | OSError):  # OSError includes TimeoutError
                raise
            if isinstance(error.__cause__, SourceFailed):
                raise error.__cause__ from error
            raise _failure(error, url) from error
        return Response(answer.status, answer.headers, _Raw(answer, self._loop))

    async def _while_alive(self, request: Awaitable[aiohttp.ClientResponse], server: str) -> aiohttp.ClientResponse:
        """Await a request while monitoring `server`. Raises TimeoutError as soon as the server fails a health check."""
        sending = asyncio.ensure_future(request)
        try:
            while not (await asyncio.wait([sending], timeout=QUIET_S))[0]:
                if not await run(self._is_alive, server) and not sending.done():
                    raise TimeoutError
            return sending.result()
        except BaseException:
            sending.add_done_callback(_close_response)  # the response may have arrived already
            if sending.cancel():  # wait for it: it still reads the body, which a retry will send again
                await asyncio.wait([sending])
            raise


def _close_response(sending: asyncio.Future[aiohttp.ClientResponse]) -> None:
    if not sending.cancelled() and sending.exception() is None:
        sending.result().close()


async def _pieces(body: Payload) -> AsyncIterator[bytes]:
    for piece in body:
        yield bytes(piece)


def _failure(error: Exception, url: str) -> NoAnswer:
    if (refusal := tls_error_of(error)) is not None and (wrong := why_no_tls(refusal)):
        return WrongServer(str(URL(url, encoded=True).origin()) + "/", wrong)
    if isinstance(error, aiohttp.ClientConnectorError):
        number = error.os_error.errno or errno.EHOSTUNREACH
        return NoAnswer(url, why_no_answer(error), never_sent=True, number=number)
    never_sent = isinstance(error, aiohttp.ConnectionTimeoutError)
    if isinstance(error, TimeoutError):
        return NoAnswer(url, "timed out", never_sent=never_sent, number=errno.ETIMEDOUT)
    return NoAnswer(url, str(error) or type(error).__name__, never_sent=False, number=errno.ECONNRESET)
