"""Opens the WebSockets of a mount's session: sends the token, and turns a rejected handshake into an error."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final, NamedTuple

import aiohttp

from dfslib.errors import AccessDenied, DfsError, InvalidArgument, LimitReached, NoToken, Unavailable
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.shown_token import ShownToken, authorization
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.peer_session import why_no_answer
from dfslib.wire import routes
from dfslib.wire.error_headers import message_in
from dfslib.wire.servers import wrong_server
from dfslib.wire.session import FRAME_MAX
from dfslib.wire.versions import Role

CONNECT_TIMEOUT_S: Final = 5.0
_HANDSHAKE_S: Final = 15.0
"""A namenode of a group may have to wait for a leader. A hung namenode still accepts connections."""
_HEARTBEAT_S: Final = 5.0
"""The ping interval. A connection is closed if the pong takes half this long, since a peer may vanish silently."""
_RENEW_S: Final = 35.0
"""Longer than a lookup in the local Docker engine may take."""
_REFUSED_FIRST_S: Final = 0.5
_REFUSED_MOST_S: Final = 60.0
"""A rejected token is tried again, because its user may be enabled. Each attempt is a line in the audit log."""


class _Refusal(NamedTuple):
    """A token that the namenode has rejected, and the event loop time from which it may be sent again."""

    token: str
    error: DfsError
    until_s: float


class Dialer:
    def __init__(self, token: ShownToken, tls: ClientTls) -> None:
        self._token = token
        self._tls = tls
        self._http: aiohttp.ClientSession | None = None
        self._reading: asyncio.Task[str] | None = None
        self._refusal: _Refusal | None = None
        self._backoff = Backoff(_REFUSED_FIRST_S, _REFUSED_MOST_S)

    def start(self) -> None:
        self._http = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls.for_aiohttp),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_TIMEOUT_S),
        )

    async def close(self) -> None:
        if self._http is not None:
            await self._http.close()

    async def open(self, url: str) -> aiohttp.ClientWebSocketResponse:
        """Connect to a namenode. Raises Unavailable, InvalidArgument, NoToken, AccessDenied or LimitReached."""
        token = await self._in_thread(self._token.read) if self._token.may_change else self._token.text()
        try:
            return await self._open(url, token)
        except NoToken:
            if not self._token.is_stored:
                raise
        return await self._open(url, await self._renewed(token))

    async def _renewed(self, refused: str) -> str:
        """Return the stored login that replaces a refused one. Raises NoToken if there is none, Unavailable."""
        token = await self._in_thread(partial(self._token.renew, refused), _RENEW_S)
        if token == refused:
            raise self._token.refusal(refused)
        return token

    async def _open(self, url: str, token: str) -> aiohttp.ClientWebSocketResponse:
        """Send a new token at once, and a rejected one ever more rarely. In between, repeat its error."""
        now_s, last = asyncio.get_running_loop().time(), self._refusal
        if last is None or last.token != token:
            self._backoff.reset()
        elif now_s < last.until_s:
            raise last.error.again()
        try:
            socket = await self._handshake(url, token)
        except (NoToken, AccessDenied) as error:
            self._refusal = _Refusal(token, error.again(), now_s + self._backoff.next_s())
            raise
        self._refusal = None
        return socket

    async def _handshake(self, url: str, token: str) -> aiohttp.ClientWebSocketResponse:
        assert self._http is not None
        try:
            async with asyncio.timeout(_HANDSHAKE_S):
                return await self._http.ws_connect(
                    url + routes.SESSION,
                    heartbeat=_HEARTBEAT_S,
                    max_msg_size=FRAME_MAX,
                    compress=0,
                    headers=authorization(token),
                )
        except aiohttp.WSServerHandshakeError as error:  # it contains the token, so it is never chained
            headers: Mapping[str, str] = error.headers or {}
            if wrong := wrong_server(error.status, headers, Role.NAMENODE):
                raise InvalidArgument(f"{url}/ {wrong}") from None
            match headers.get(routes.HEADER_ERROR):
                case NoToken.code:
                    raise self._token.refusal(token) from None
                case AccessDenied.code:
                    raise AccessDenied(f"{url}/ refuses this mount") from None
                case LimitReached.code:
                    raise LimitReached(f"{url}/: this client has exceeded its request limit; try again later") from None
            reason = message_in(headers) or f"{error.status} {error.message}"
            raise Unavailable(f"{url}: {reason}") from None
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            raise Unavailable(f"cannot reach {url}/: {why_no_answer(error)}") from error

    async def _in_thread(self, read: Callable[[], str], limit_s: float = CONNECT_TIMEOUT_S) -> str:
        """Read the token in a thread: its file may be on a disk that hangs, or in this mount. Raises NoToken,
        Unavailable."""
        try:
            async with asyncio.timeout(limit_s):
                if self._reading is None or self._reading.done():  # a read that hangs occupies only one thread
                    self._reading = asyncio.create_task(asyncio.to_thread(read))
                return await asyncio.shield(self._reading)
        except TimeoutError:
            raise Unavailable(f"the token's file cannot be read within {limit_s:g} s") from None
