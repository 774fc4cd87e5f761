"""The connections of a server to datanodes: one pool a process, which shows there who asks."""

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
"""A datanode on the same network answers in milliseconds, or is away."""
_READ_BUFFER_BYTES: Final = 1 << 20
_SYNC_TIMEOUT_S: Final = 60
"""The fsync of whatever a busy disk has queued."""


Credentials = Callable[[str, str | None, int | None, str, Mapping[str, str]], Mapping[str, str]]
"""What is to be shown with a request, as headers: by its method, the host and the port that it goes to, its target, and
the headers that it has."""


def open_peer_session(
    credentials: Credentials | None = None, tls: ClientTls | None = None, connector: aiohttp.BaseConnector | None = None
) -> PeerSession:
    """A pool without bounds on connections and without overall deadlines: whoever calls watches progress.

    Must be called, and the pool closed, inside the running event loop. `connector`: in the place of TCP.
    """

    async def shown(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        url = request.url
        if credentials is not None:
            request.headers.update(credentials(request.method, url.host, url.port, url.raw_path_qs, request.headers))
        answer = await handler(request)
        # A datanode does not have others do anything in our name.
        if 300 <= answer.status < 400 and answer.status != HTTPStatus.NOT_MODIFIED:
            answer.close()
            raise aiohttp.ClientConnectionError(f"it answers {answer.status}, and is to answer itself")
        return answer

    return aiohttp.ClientSession(
        connector=connector or aiohttp.TCPConnector(limit=0, ssl=tls.for_aiohttp if tls is not None else True),
        timeout=aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_TIMEOUT_S),
        read_bufsize=_READ_BUFFER_BYTES,
        auto_decompress=False,
        max_field_size=routes.MAX_HEADER_BYTES,
        cookie_jar=aiohttp.DummyCookieJar(),  # else one peer has headers sent to others, and fills our memory
        middlewares=(shown,),
    )


def tls_error_of(error: Exception) -> ssl.SSLError | None:
    """What is the matter with TLS, where it is that."""
    inner: BaseException | None = error
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        inner = error.certificate_error
    elif isinstance(error, aiohttp.ClientConnectorError):
        inner = error.os_error
    return inner if isinstance(inner, ssl.SSLError) else None


def why_no_answer(error: Exception) -> str:
    """What the system says, as `Connection refused`, without what aiohttp puts around it."""
    if (refusal := tls_error_of(error)) is not None:
        return f"it {why}" if (why := why_no_tls(refusal)) else str(refusal)
    if isinstance(error, aiohttp.ClientConnectorError):
        number = error.os_error.errno
        if number is not None and number > 0:  # those of getaddrinfo(3) are negative, and have words of their own
            return os.strerror(number)
        return error.os_error.strerror or str(error)
    return str(error) or type(error).__name__


async def short_answer(answer: aiohttp.ClientResponse, most: int) -> bytes:
    """All of a body, however it comes. Raises aiohttp.ClientError, also where it has more than `most` bytes."""
    data = bytearray()
    async for piece in answer.content.iter_any():
        data += piece
        if len(data) > most:
            raise aiohttp.ClientPayloadError(f"its answer has more than {most} bytes")
    return bytes(data)


async def sync_datanode(session: PeerSession, url: str) -> None:
    """Have a datanode make all that it acknowledged durable. Raises what it answers, or Unavailable."""
    try:
        timeout = aiohttp.ClientTimeout(total=_SYNC_TIMEOUT_S)
        async with session.post(url.rstrip("/") + routes.SYNC, timeout=timeout) as answer:
            if answer.status != 204:
                raise decode_error(await answer.read(), answer.status)
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(f"{url}: {why_no_answer(error)}") from error
