"""The aiohttp session that a server uses for requests to datanodes: one pool per process, with authentication."""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final

import aiohttp

from dfslib.errors import Unavailable
from dfslib.runtime.tls import ClientTls, why_no_tls
from dfslib.wire import routes
from dfslib.wire.messages import decode_error

PeerSession = aiohttp.ClientSession

_CONNECT_TIMEOUT_S: Final = 5
"""A datanode on the same network connects within milliseconds, or is down."""
_READ_BUFFER_BYTES: Final = 1 << 20
_SYNC_TIMEOUT_S: Final = 60
"""Long enough for an fsync of everything that a busy disk has queued."""


Credentials = Callable[[str, str | None, int | None, str, Mapping[str, str]], Mapping[str, str]]
"""Returns the authentication headers for a request, given its method, host, port, target and headers."""


def open_peer_session(
    credentials: Credentials | None = None, tls: ClientTls | None = None, connector: aiohttp.BaseConnector | None = None
) -> PeerSession:
    """Create a session without a connection limit or total timeout; callers must watch for progress themselves.

    Create and close it inside the running event loop. `connector` replaces the default TCP connector.
    """

    async def authenticate(
        request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType
    ) -> aiohttp.ClientResponse:
        url = request.url
        if credentials is not None:
            request.headers.update(credentials(request.method, url.host, url.port, url.raw_path_qs, request.headers))
        answer = await handler(request)
        # Never follow redirects: a datanode must not direct our authenticated requests elsewhere.
        if 300 <= answer.status < 400 and answer.status != HTTPStatus.NOT_MODIFIED:
            answer.close()
            raise aiohttp.ClientConnectionError(f"the peer sent a redirect ({answer.status}), which is not allowed")
        return answer

    return aiohttp.ClientSession(
        connector=connector or aiohttp.TCPConnector(limit=0, ssl=tls.for_aiohttp if tls is not None else True),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_TIMEOUT_S),
        read_bufsize=_READ_BUFFER_BYTES,
        auto_decompress=False,
        max_field_size=routes.MAX_HEADER_BYTES,
        cookie_jar=aiohttp.DummyCookieJar(),  # otherwise a peer could inject headers for other peers, and fill memory
        middlewares=(authenticate,),
    )


def tls_error_of(error: Exception) -> ssl.SSLError | None:
    """Return the TLS error inside a connection error, or None."""
    inner: BaseException | None = error
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        inner = error.certificate_error
    elif isinstance(error, aiohttp.ClientConnectorError):
        inner = error.os_error
    return inner if isinstance(inner, ssl.SSLError) else None


def why_no_answer(error: Exception) -> str:
    """Return a short reason for a failed request, such as `Connection refused`, without aiohttp's wrapping."""
    if (refusal := tls_error_of(error)) is not None:
        return f"it {why}" if (why := why_no_tls(refusal)) else str(refusal)
    if isinstance(error, aiohttp.ClientConnectorError):
        number = error.os_error.errno
        if number is not None and number > 0:  # getaddrinfo(3) errors are negative and have their own messages
            return os.strerror(number)
        return error.os_error.strerror or str(error)
    return str(error) or type(error).__name__


async def read_limited(answer: aiohttp.ClientResponse, most: int) -> bytes:
    """Read a whole response body. Raises aiohttp.ClientError if that fails or the body exceeds `most` bytes."""
    data = bytearray()
    async for piece in answer.content.iter_any():
        data += piece
        if len(data) > most:
            raise aiohttp.ClientPayloadError(f"the peer's response exceeds the limit of {most} bytes")
    return bytes(data)


async def sync_datanode(session: PeerSession, url: str) -> None:
    """Make a datanode sync all acknowledged writes to disk. Raises the error that it reports, or Unavailable."""
    try:
        timeout = aiohttp.ClientTimeout(total=_SYNC_TIMEOUT_S)
        async with session.post(url.rstrip("/") + routes.SYNC, timeout=timeout) as answer:
            if answer.status != 204:
                raise decode_error(await answer.read(), answer.status)
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(f"{url}: {why_no_answer(error)}") from error
