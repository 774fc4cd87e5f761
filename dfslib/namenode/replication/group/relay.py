"""Forwards a follower's requests to the leader, so that every namenode of a group can answer.

    client ──► follower ── the request and the client's address ──► leader
           ◄──          ◄── the response, streamed ───────────────

While there is no leader, a request waits briefly. So does an idempotent request whose leader exits without answering. A
body is read from the client only after the leader's 100 Continue, so that the request can be retried until then. A
leader that hangs or vanishes is abandoned once another one leads.
"""

from __future__ import annotations

import asyncio
import contextlib
import hmac
import logging
import math
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Final

import aiohttp
from aiohttp import web
from aiohttp.typedefs import Middleware
from multidict import CIMultiDict
from yarl import URL

from dfslib.errors import Unavailable
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.logs import event
from dfslib.runtime.tls import ClientTls
from dfslib.security.keys import mac
from dfslib.transfer.body import accept_body, next_piece
from dfslib.transfer.http_errors import Handler, error_response, in_doubt
from dfslib.transfer.peer_session import why_no_answer
from dfslib.transfer.websockets import carry_frames
from dfslib.wire import routes
from dfslib.wire.session import FRAME_MAX

log = logging.getLogger("dfs.group")

LEADER_TIMEOUT_S: Final = 10.0
"""How long a request waits for a leader. An election takes less than two seconds."""
_RETRY_S: Final = (0.005, 0.05)
"""The first and the longest delay between attempts. A handover takes a few milliseconds."""
_CONNECT_S: Final = 1.0
_LAST_S: Final = 1.0
"""How long a successor may take to start leading."""
_LOOK_EVERY_S: Final = 0.5
"""How often to check for a new leader. The old one answers what it has finished and exits in less time."""
_HOP_BY_HOP: Final = frozenset(
    ("connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade", "expect", "host")
)
"""Hop-by-hop headers (RFC 9110, 7.6.1), and those that are set again for the next hop."""
_NO_DEFAULTS: Final = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
"""Headers that aiohttp must not add if the client has not sent them."""
_WEBSOCKET_PREFIX: Final = "sec-websocket-"
_VIA: Final = "1.1 dfs"
_STOPS: Final = "this namenode is stopping: try another one"


class _Retry(Exception):
    """The request was not answered and may be retried. The message gives the reason."""


class _Pending:
    """A request in progress at the leader at `url`."""

    def __init__(self, url: str, limit: asyncio.Timeout) -> None:
        self.url = url
        self.limit = limit
        self.is_late = False
        """Whether a different namenode led at the last check."""


class Relay:
    def __init__(
        self,
        leader_url: Callable[[], str | None],
        key: Callable[[], bytes],
        tls: ClientTls,
        body_timeout_s: float,
        is_on_join_port: Callable[[web.Request], bool],
    ) -> None:
        """Create a relay to the leader. Use it on the event loop only.

        `leader_url` returns the leader's URL, or None while there is no leader. `key` returns the group's signing key.
        """
        self._leader_url = leader_url
        self._key = key
        self._is_on_join_port = is_on_join_port
        self._body_timeout_s = body_timeout_s
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=tls.for_aiohttp),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=_CONNECT_S),
            auto_decompress=False,
            max_field_size=routes.MAX_HEADER_BYTES,
            max_line_size=routes.MAX_LINE_BYTES,
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=_NO_DEFAULTS,
            middlewares=(_sent_once,),
            request_class=_PassedOn,
        )
        self._pending: dict[_Pending, None] = {}
        self._sockets: dict[web.WebSocketResponse, None] = {}
        self._streams: dict[aiohttp.ClientResponse, None] = {}
        """These three are ordered sets, so that a simulation is repeatable."""
        self._is_stopping = False
        self._ends_s = math.inf
        """After this time no request waits for a leader."""
        self._looking = asyncio.create_task(self._watch_leader(), name="relay")

    async def close(self) -> None:
        self._looking.cancel()
        await asyncio.gather(self._looking, return_exceptions=True)
        await self._session.close()

    def stop_waiting(self) -> None:
        """Stop holding requests until a leader appears, because this member's log has stopped.

        If a successor is already known, requests still wait a second for it.
        """
        self._ends_s = asyncio.get_running_loop().time() + (_LAST_S if self._leader_url() is not None else 0)

    async def close_streams(self) -> None:
        """Close relayed WebSockets and event streams at shutdown, so that their clients move to another namenode.

        Later ones are refused: a socket would not be read, and a stream would delay the shutdown.
        """
        self._is_stopping = True
        for stream in list(self._streams):
            stream.close()
        await asyncio.gather(*(socket.close() for socket in self._sockets), return_exceptions=True)

    async def _watch_leader(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_EVERY_S)
            leader = self._leader_url()
            for pending in list(self._pending):
                was_late, pending.is_late = pending.is_late, leader not in (None, pending.url)
                if was_late and pending.is_late:
                    self._pending.pop(pending, None)
                    pending.limit.reschedule(0)

    @contextlib.asynccontextmanager
    async def _while_leading(self, url: str) -> AsyncIterator[None]:
        """Raise TimeoutError in the block once a namenode other than `url` has led for a moment."""
        async with asyncio.timeout(None) as limit:
            pending = _Pending(url, limit)
            self._pending[pending] = None
            try:
                yield
            finally:
                self._pending.pop(pending, None)

    async def handle(self, request: web.Request, no_leader: str = "the group has no leader") -> web.StreamResponse:
        """Forward a request to the leader and return its response, or a 503 if no leader answers in time.

        `no_leader` is the error message if no leader is known.
        """
        if routes.HEADER_RELAYED in request.headers:
            return _no_leader_response("the request was relayed to a namenode that is not the leader")
        loop = asyncio.get_running_loop()
        began_s = math.inf
        backoff = Backoff(*_RETRY_S)
        while True:
            url = self._leader_url()
            reason = no_leader
            if url is not None:
                try:
                    if request.headers.get("Upgrade", "").lower() == "websocket":
                        return await self._relay_socket(request, url)
                    return await self._relay(request, url)
                except _Retry as error:
                    reason = f"the leader at {url} does not answer: {error}"
            began_s = min(began_s, loop.time())  # only now, since a leader holds an upload during its handover
            if loop.time() >= min(began_s + LEADER_TIMEOUT_S, self._ends_s):
                return _no_leader_response(f"{reason}; try again in a moment")
            await asyncio.sleep(backoff.next_s())

    async def _relay(self, request: web.Request, url: str) -> web.StreamResponse:
        """Forward an HTTP request once. Raises _Retry."""
        body = _Body(request, self._body_timeout_s) if request.body_exists else None
        try:
            async with self._while_leading(url):
                answer = await self._session.request(
                    request.method,
                    URL(url.rstrip("/") + _target(request), encoded=True),
                    headers=self._headers(request),
                    data=body,
                    expect100=body is not None,
                    allow_redirects=False,
                )
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            reason = why_no_answer(error)
            was_sent = not isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
            if (body is not None and body.is_begun) or (was_sent and not _may_be_repeated(request)):
                log.info(event("leader lost during a request", method=request.method, url=url, reason=reason))
                return in_doubt(f"the leader stopped answering, and may have applied the change: {reason}")
            raise _Retry(reason) from error
        async with answer:
            if answer.status == 503 and answer.headers.get(routes.HEADER_LEADER) == "":
                raise _Retry("it is no longer the leader")
            if request.path == routes.EVENTS:
                return await self._pass_events_on(request, answer, url)
            return await self._pass_on(request, answer, url)

    async def _pass_events_on(
        self, request: web.Request, answer: aiohttp.ClientResponse, url: str
    ) -> web.StreamResponse:
        """Stream the leader's event stream to the client, until it ends or this namenode stops."""
        if self._is_stopping:
            return _no_leader_response(_STOPS)
        self._streams[answer] = None
        try:
            return await self._pass_on(request, answer, url)
        finally:
            del self._streams[answer]

    async def _pass_on(self, request: web.Request, answer: aiohttp.ClientResponse, url: str) -> web.StreamResponse:
        """Stream the leader's response to the client.

        Raises ConnectionError if either side ends early: the headers are already sent, so the client sees a truncated
        body.
        """
        headers = CIMultiDict(
            (name, value) for name, value in answer.headers.items() if name.lower() not in _HOP_BY_HOP
        )
        headers[routes.HEADER_LEADER] = url
        response = web.StreamResponse(status=answer.status, reason=answer.reason, headers=headers)
        await response.prepare(request)
        try:
            async with self._while_leading(url):
                async for piece in answer.content.iter_any():
                    await response.write(piece)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise ConnectionError(why_no_answer(error)) from error
        await response.write_eof()
        return response

    async def _relay_socket(self, request: web.Request, url: str) -> web.StreamResponse:
        """Forward a WebSocket. Raises _Retry.

        Pings go from end to end. Otherwise a mount would take a silent leader to mean that nothing has changed.
        """
        if self._is_stopping:
            return _no_leader_response(_STOPS)
        try:
            async with self._while_leading(url):
                theirs = await self._session.ws_connect(
                    URL(url.rstrip("/") + _target(request), encoded=True),
                    headers=self._headers(request),
                    max_msg_size=FRAME_MAX,
                    compress=0,
                    autoclose=False,
                    autoping=False,
                )
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            if isinstance(error, aiohttp.WSServerHandshakeError) and error.status not in (502, 503):
                # Repeat it as plain HTTP, to get the body of the leader's error.
                return await self._relay(request, url)
            raise _Retry(why_no_answer(error)) from error
        if self._is_stopping:
            await theirs.close()
            return _no_leader_response(_STOPS)
        ours = web.WebSocketResponse(max_msg_size=FRAME_MAX, compress=False, autoclose=False, autoping=False)
        self._sockets[ours] = None
        try:
            await ours.prepare(request)
            with contextlib.suppress(TimeoutError):
                async with self._while_leading(url):
                    await carry_frames(theirs, ours)
        finally:
            self._sockets.pop(ours, None)
            # Concurrently, since either may hang. Ours is unprepared if the client has left or its handshake was bad.
            await asyncio.gather(theirs.close(), *([ours.close()] if ours.prepared else []))
        return ours

    def _headers(self, request: web.Request) -> CIMultiDict[str]:
        named = {name.strip().lower() for name in request.headers.get("Connection", "").split(",")}
        headers = CIMultiDict(
            (name, value)
            for name, value in request.headers.items()
            if name.lower() not in _HOP_BY_HOP | named and not name.lower().startswith(_WEBSOCKET_PREFIX)
        )
        headers["Host"] = request.headers.get("Host", "")
        headers.add("Via", _VIA)
        if not self._is_on_join_port(request):  # the leader may be reached on its join port
            headers[routes.HEADER_PUBLIC] = "1"
        address = request.remote or ""
        headers[routes.HEADER_RELAYED] = f"{address} {_proof(self._key(), address, request)}"
        return headers


class _Body(aiohttp.payload.Payload):
    """A request's body, read only after the leader's 100 Continue."""

    def __init__(self, request: web.Request, timeout_s: float) -> None:
        super().__init__(b"", content_type=request.headers.get("Content-Type", "application/octet-stream"))
        self._request = request
        self._timeout_s = timeout_s
        self.is_begun = False

    @property
    def size(self) -> int | None:
        return self._request.content_length

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        raise TypeError("a relayed body cannot be decoded")

    async def write(self, writer: aiohttp.abc.AbstractStreamWriter) -> None:
        self.is_begun = True
        accept_body(self._request)
        while piece := await next_piece(self._request, self._timeout_s):
            await writer.write(piece)


class _PassedOn(aiohttp.ClientRequest):
    """A request that does not log a lost connection twice.

    aiohttp sends the headers of a request with `Expect` in a task that is never awaited, which would log a traceback
    although the caller gets the error too.
    """

    async def write_bytes(self, *args: Any, **kwargs: Any) -> None:
        with contextlib.suppress(ConnectionError):
            await super().write_bytes(*args, **kwargs)

    async def send(self, conn: aiohttp.connector.Connection) -> aiohttp.ClientResponse:
        """Send the request, and raise ClientConnectionError if the connection was closed meanwhile.

        Since Python 3.12 the task that sends the headers starts eagerly, and aiohttp would read from a connection that
        it has closed.
        """
        answer = await super().send(conn)
        if conn.protocol is None:
            answer.close()
            raise aiohttp.ClientConnectionError("the connection ended before the request was sent")
        return answer


async def _sent_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keep aiohttp from retrying a PUT or DELETE by itself, which it would do with only the rest of the body."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(why_no_answer(error)) from error


def _may_be_repeated(request: web.Request) -> bool:
    """Return whether a request can be retried if it may have reached a leader that read none of its body.

    A PUT has no effect without its body, and a request with an id is applied only once.
    """
    if request.method in routes.SAFE_METHODS or (request.method == "PUT" and request.body_exists):
        return True
    return request.method in ("PUT", "DELETE") and routes.HEADER_REQUEST_ID in request.headers


def restore_client_address(keys: Callable[[], Sequence[bytes]]) -> Middleware:
    """Return the leader's middleware that restores the client's address in a request relayed by a member."""

    @web.middleware
    async def known(request: web.Request, handler: Handler) -> web.StreamResponse:
        header = request.headers.get(routes.HEADER_RELAYED)
        if header is not None:
            address, _, proof = header.partition(" ")
            given = proof.encode("utf-8", "replace")
            if any(hmac.compare_digest(given, _proof(key, address, request).encode()) for key in keys()):
                request = request.clone(remote=address)
        return await handler(request)

    return known


def _proof(key: bytes, address: str, request: web.Request) -> str:
    return mac(key, "relayed", address, request.method, _target(request)).hex()


def _target(request: web.Request) -> str:
    """Return the path and query, also if the request line has an absolute URL (RFC 9112, 3.2.2)."""
    return request.rel_url.raw_path_qs


def _no_leader_response(reason: str) -> web.Response:
    return error_response(Unavailable(reason), {routes.HEADER_LEADER: "", "Retry-After": "1"})
