"""Has every namenode of a group answer: those that do not lead pass on what they are asked to the one that does.

    client ──► follower ── the same request, and who asks ──► leader
           ◄──          ◄── its answer, piece by piece ──────

While nobody leads, a request waits for a moment; so does one that the leader has not answered when it ends, if it may
be asked twice. A body is read from the client only when the leader wants it, so that nothing of it is lost before.
Who has led, and hangs or is gone without a word, is waited for no longer than until another one leads.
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

PATIENCE_S: Final = 10.0
"""So long a request waits for a namenode that leads: an election takes less than two seconds."""
_AGAIN_S: Final = (0.005, 0.05)
"""Between two attempts, at first and at most: a leader that hands over is followed within some milliseconds."""
_CONNECT_S: Final = 1.0
_LAST_S: Final = 1.0
"""Whoever was handed the lead has it within less."""
_LOOK_EVERY_S: Final = 0.5
"""For another leader. Who has led answers what is done already, and ends within less."""
_OF_CONNECTION: Final = frozenset(
    ("connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade", "expect", "host")
)
"""Headers that are about one connection alone (RFC 9110, 7.6.1), and those that the next one is given anew."""
_NOT_OURS: Final = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
"""Headers that say what the client wants, and what it is: where it sends none, there is none."""
_OF_SOCKET: Final = "sec-websocket-"
_VIA: Final = "1.1 dfs"
_STOPS: Final = "this namenode stops: ask another one"


class _NotYet(Exception):
    """The request was not answered, and may be asked again; says why."""


class _Asked:
    """What a namenode is asked while it leads."""

    def __init__(self, url: str, limit: asyncio.Timeout) -> None:
        self.url = url
        self.limit = limit
        self.is_late = False
        """Another one led when that was looked at last."""


class Relay:
    def __init__(
        self,
        leader_url: Callable[[], str | None],
        key: Callable[[], bytes],
        tls: ClientTls,
        body_timeout_s: float,
        is_on_join_port: Callable[[web.Request], bool],
    ) -> None:
        """`leader_url`: where who leads is reached, None while nobody does. `key`: of the group. To be made and closed
        within the event loop."""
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
            skip_auto_headers=_NOT_OURS,
            middlewares=(_sent_once,),
            request_class=_PassedOn,
        )
        self._asked: dict[_Asked, None] = {}
        self._sockets: dict[web.WebSocketResponse, None] = {}
        self._streams: dict[aiohttp.ClientResponse, None] = {}
        """All three in the order of their coming: that of a set differs between two runs of a simulated seed."""
        self._is_stopping = False
        self._ends_s = math.inf
        """From then on nothing waits for a leader."""
        self._looking = asyncio.create_task(self._look_for_others(), name="relay")

    async def close(self) -> None:
        self._looking.cancel()
        await asyncio.gather(self._looking, return_exceptions=True)
        await self._session.close()

    def hears_no_more(self) -> None:
        """Nobody tells this namenode who leads from now on: so nothing waits for that, but for one that is known, and
        may be about to."""
        self._ends_s = asyncio.get_running_loop().time() + (_LAST_S if self._leader_url() is not None else 0)

    async def end_the_endless(self) -> None:
        """This namenode stops: mounts, and those who watch events, look for the next one. Whoever comes later is
        refused: nothing would be read of a socket, and a stream would be waited for."""
        self._is_stopping = True
        for stream in list(self._streams):
            stream.close()
        await asyncio.gather(*(socket.close() for socket in self._sockets), return_exceptions=True)

    async def _look_for_others(self) -> None:
        while True:
            await asyncio.sleep(_LOOK_EVERY_S)
            leader = self._leader_url()
            for asked in list(self._asked):
                was_late, asked.is_late = asked.is_late, leader not in (None, asked.url)
                if was_late and asked.is_late:
                    self._asked.pop(asked, None)
                    asked.limit.reschedule(0)

    @contextlib.asynccontextmanager
    async def _while_leading(self, url: str) -> AsyncIterator[None]:
        """Raises TimeoutError once another one has led for a moment."""
        async with asyncio.timeout(None) as limit:
            asked = _Asked(url, limit)
            self._asked[asked] = None
            try:
                yield
            finally:
                self._asked.pop(asked, None)

    async def handle(self, request: web.Request, unled: str = "no namenode of the group leads") -> web.StreamResponse:
        """The leader's answer; `unled` is said where none is known. Raises Unavailable where there is none."""
        if routes.HEADER_RELAYED in request.headers:
            return _nobody_leads("this namenode was taken for the one that leads, and does not")
        loop = asyncio.get_running_loop()
        began_s = math.inf
        while True:
            url = self._leader_url()
            reason = unled
            if url is not None:
                try:
                    if request.headers.get("Upgrade", "").lower() == "websocket":
                        return await self._relay_socket(request, url)
                    return await self._relay(request, url)
                except _NotYet as error:
                    reason = f"the namenode that leads, {url}, does not answer: {error}"
            began_s = min(began_s, loop.time())  # not before: a leader holds an upload until it has handed over
            if loop.time() >= min(began_s + PATIENCE_S, self._ends_s):
                return _nobody_leads(f"{reason}; ask again in a moment")
            least_s, most_s = _AGAIN_S
            await asyncio.sleep(min(least_s + (loop.time() - began_s) / 4, most_s))

    async def _relay(self, request: web.Request, url: str) -> web.StreamResponse:
        """Raises _NotYet."""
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
            is_asked = not isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
            if (body is not None and body.is_begun) or (is_asked and not _may_be_repeated(request)):
                log.info(event("leader ended while it was asked", method=request.method, url=url, reason=reason))
                return in_doubt(f"the namenode that leads has ended, and may have done it: {reason}")
            raise _NotYet(reason) from error
        async with answer:
            if answer.status == 503 and answer.headers.get(routes.HEADER_LEADER) == "":
                raise _NotYet("it does not lead any more")
            if request.path == routes.EVENTS:
                return await self._pass_events_on(request, answer, url)
            return await self._pass_on(request, answer, url)

    async def _pass_events_on(
        self, request: web.Request, answer: aiohttp.ClientResponse, url: str
    ) -> web.StreamResponse:
        """As `_pass_on`, until this namenode stops."""
        if self._is_stopping:
            return _nobody_leads(_STOPS)
        self._streams[answer] = None
        try:
            return await self._pass_on(request, answer, url)
        finally:
            del self._streams[answer]

    async def _pass_on(self, request: web.Request, answer: aiohttp.ClientResponse, url: str) -> web.StreamResponse:
        """Raises ConnectionError where either side ends before its time: the head has gone out, and the client sees
        that this is not all."""
        headers = CIMultiDict(
            (name, value) for name, value in answer.headers.items() if name.lower() not in _OF_CONNECTION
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
        """Signs of life go from end to end: else a mount took its leader's silence for a sign that nothing changes.
        Raises _NotYet."""
        if self._is_stopping:
            return _nobody_leads(_STOPS)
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
                # the leader's own words are in an answer that has no socket
                return await self._relay(request, url)
            raise _NotYet(why_no_answer(error)) from error
        if self._is_stopping:
            await theirs.close()
            return _nobody_leads(_STOPS)
        ours = web.WebSocketResponse(max_msg_size=FRAME_MAX, compress=False, autoclose=False, autoping=False)
        self._sockets[ours] = None
        try:
            await ours.prepare(request)
            with contextlib.suppress(TimeoutError):
                async with self._while_leading(url):
                    await carry_frames(theirs, ours)
        finally:
            self._sockets.pop(ours, None)
            # Together, since either may hang. Ours is not prepared where who asked has gone, or asked for no WebSocket.
            await asyncio.gather(theirs.close(), *([ours.close()] if ours.prepared else []))
        return ours

    def _headers(self, request: web.Request) -> CIMultiDict[str]:
        named = {name.strip().lower() for name in request.headers.get("Connection", "").split(",")}
        headers = CIMultiDict(
            (name, value)
            for name, value in request.headers.items()
            if name.lower() not in _OF_CONNECTION | named and not name.lower().startswith(_OF_SOCKET)
        )
        headers["Host"] = request.headers.get("Host", "")
        headers.add("Via", _VIA)
        if not self._is_on_join_port(request):  # the leader may be reached on its join port
            headers[routes.HEADER_PUBLIC] = "1"
        address = request.remote or ""
        headers[routes.HEADER_RELAYED] = f"{address} {_proof(self._key(), address, request)}"
        return headers


class _Body(aiohttp.payload.Payload):
    """A request's body, read once the leader has given leave."""

    def __init__(self, request: web.Request, timeout_s: float) -> None:
        super().__init__(b"", content_type=request.headers.get("Content-Type", "application/octet-stream"))
        self._request = request
        self._timeout_s = timeout_s
        self.is_begun = False

    @property
    def size(self) -> int | None:
        return self._request.content_length

    def decode(self, encoding: str = "utf-8", errors: str = "strict") -> str:
        raise TypeError("a body that is passed on is no text")

    async def write(self, writer: aiohttp.abc.AbstractStreamWriter) -> None:
        self.is_begun = True
        accept_body(self._request)
        while piece := await next_piece(self._request, self._timeout_s):
            await writer.write(piece)


class _PassedOn(aiohttp.ClientRequest):
    """aiohttp sends a head that asks for leave in a task that nobody awaits. Where the connection has ended by then,
    that is logged with a traceback, although who waits for the answer is told."""

    async def write_bytes(self, *args: Any, **kwargs: Any) -> None:
        with contextlib.suppress(ConnectionError):
            await super().write_bytes(*args, **kwargs)

    async def send(self, conn: aiohttp.connector.Connection) -> aiohttp.ClientResponse:
        """From Python 3.12 on that task begins at once, and aiohttp would read from a connection that it has closed."""
        answer = await super().send(conn)
        if conn.protocol is None:
            answer.close()
            raise aiohttp.ClientConnectionError("the connection ended before the request was sent")
        return answer


async def _sent_once(request: aiohttp.ClientRequest, handler: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """After these two errors aiohttp would send a PUT or a DELETE again by itself, with what is left of its body."""
    try:
        return await handler(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(why_no_answer(error)) from error


def _may_be_repeated(request: web.Request) -> bool:
    """Of one that may have reached a leader, which has read nothing of its body: a PUT is not done without that, and
    what has an id is done once."""
    if request.method in routes.SAFE_METHODS or (request.method == "PUT" and request.body_exists):
        return True
    return request.method in ("PUT", "DELETE") and routes.HEADER_REQUEST_ID in request.headers


def known_again(keys: Callable[[], Sequence[bytes]]) -> Middleware:
    """The middleware of who leads: what another member has passed on comes from whom that one names."""

    @web.middleware
    async def known(request: web.Request, handler: Handler) -> web.StreamResponse:
        said = request.headers.get(routes.HEADER_RELAYED)
        if said is not None:
            address, _, proof = said.partition(" ")
            given = proof.encode("utf-8", "replace")
            if any(hmac.compare_digest(given, _proof(key, address, request).encode()) for key in keys()):
                request = request.clone(remote=address)
        return await handler(request)

    return known


def _proof(key: bytes, address: str, request: web.Request) -> str:
    return mac(key, "relayed", address, request.method, _target(request)).hex()


def _target(request: web.Request) -> str:
    """Path and query: some ask for a whole URL (RFC 9112, 3.2.2)."""
    return request.rel_url.raw_path_qs


def _nobody_leads(reason: str) -> web.Response:
    return error_response(Unavailable(reason), {routes.HEADER_LEADER: "", "Retry-After": "1"})
