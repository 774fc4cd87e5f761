"""`/exports` on the namenode: proxy clients' requests to relayed exporters.

Responses come from the namenode's origin, where browsers hold their tokens, and an exporter may be anyone's machine. So
client credentials are not forwarded, and the namenode sets the security headers itself. An exporter can also forge
tokens for itself and claim any address, so requests are proxied only over its own tunnels.
"""

from __future__ import annotations

import asyncio
from typing import Final

import aiohttp
from aiohttp import web
from yarl import URL

from dfslib.errors import AccessDenied, ExporterAway, from_code
from dfslib.model import FIRST_EXPORT_INODE, InodeId
from dfslib.namenode.access.admission import payer_of
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.client import READING, ExportedFiles, Route, exporter_errors
from dfslib.security import access_tokens
from dfslib.transfer.websockets import carry_frames, hang_up
from dfslib.wire import routes
from dfslib.wire.content_types import sent_headers
from dfslib.wire.exports import FRAME_MAX
from dfslib.wire.paths import decode_component, parse_query

_STALL_S: Final = 60.0
"""How long to wait for a client that has stopped reading."""
_BUFFER_BYTES: Final = 128 << 10
"""aiohttp buffers up to twice this for a slow client."""
_HANDSHAKE_S: Final = 10.0
_REQUEST_HEADERS: Final = ("Range", "If-Range", "If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since")
_RESPONSE_HEADERS: Final = (
    "Accept-Ranges", "Content-Length", "Content-Range", "ETag", "Last-Modified",
    routes.HEADER_ERROR, routes.HEADER_MESSAGE,
)  # fmt: skip
_PARTS: Final = "multipart/byteranges; boundary="


class RelayRoutes:
    def __init__(self, exported: ExportedFiles, trust: Trust) -> None:
        self._exported = exported
        self._trust = trust

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(f"{routes.EXPORTS}/{{ino}}", self.proxy_websocket, allow_head=False),
            web.get(f"{routes.EXPORTS}/{{ino}}/{{path:[\\s\\S]*}}", self.get_file),
        ]

    async def proxy_websocket(self, request: web.Request) -> web.StreamResponse:
        """Proxy a mount's WebSocket. Pings pass through, so each end detects the loss of the other by itself."""
        ino, user = request.match_info["ino"], parse_query(request.rel_url.raw_query_string).get(routes.USER, b"")
        route, token = self._admit(
            request, access_tokens.of_export(ino, user, writes=True), access_tokens.of_export(ino, user)
        )
        async with self._exported.reserve(route, payer_of(request)):
            return await self._carry_websocket(request, route, token)

    async def _carry_websocket(self, request: web.Request, route: Route, token: dict[str, str]) -> web.StreamResponse:
        with exporter_errors():
            try:
                async with asyncio.timeout(_HANDSHAKE_S):
                    theirs = await route.session.ws_connect(
                        _upstream_url(route, request), headers=token, max_msg_size=FRAME_MAX, autoping=False
                    )
            except aiohttp.WSServerHandshakeError as error:
                code = error.headers.get(routes.HEADER_ERROR) if error.headers else None
                raise from_code(
                    code or ExporterAway.code, "the machine that exports these files refused the connection"
                ) from None
        try:
            ours = web.WebSocketResponse(max_msg_size=FRAME_MAX, compress=False, autoping=False)
            await ours.prepare(request)
            await carry_frames(theirs, ours)
            await hang_up(ours)
        finally:
            await hang_up(theirs)
        return ours

    async def get_file(self, request: web.Request) -> web.StreamResponse:
        """Proxy GET and HEAD of a file or a directory archive. If the exporter aborts its response, so does this."""
        path = decode_component(request.rel_url.raw_path.split("/", 3)[3])
        query = parse_query(request.rel_url.raw_query_string)
        what = access_tokens.of_exported(request.match_info["ino"], path, query.get(routes.USER, b""))
        route, token = self._admit(request, what)
        name = path.rstrip(b"/").rpartition(b"/")[2]
        if routes.ARCHIVE in query:
            name = (name or b"files") + b".tar"
        to_be_saved = routes.DOWNLOAD in query or routes.ARCHIVE in query
        async with self._exported.reserve(route, payer_of(request)):
            return await self._carry_file(request, route, token, name, to_be_saved=to_be_saved)

    async def _carry_file(
        self, request: web.Request, route: Route, token: dict[str, str], name: bytes, *, to_be_saved: bool
    ) -> web.StreamResponse:
        asked = {one: request.headers[one] for one in _REQUEST_HEADERS if one in request.headers}
        with exporter_errors():
            answer = await route.session.request(
                request.method,
                _upstream_url(route, request),
                headers=asked | token,
                timeout=READING,
                read_bufsize=_BUFFER_BYTES,
            )
        async with answer:
            headers = _headers(answer, name, to_be_saved=to_be_saved)
            response = web.StreamResponse(status=answer.status, headers=headers)
            await response.prepare(request)
            try:
                async for piece in answer.content.iter_any():
                    async with asyncio.timeout(_STALL_S):
                        await response.write(piece)
            except (aiohttp.ClientError, TimeoutError) as error:
                raise ConnectionAbortedError(f"response aborted: {error!r}") from error
        await response.write_eof()
        return response

    def _admit(self, request: web.Request, *whats: access_tokens.Scope) -> tuple[Route, dict[str, str]]:
        """Authorize a request; return the route to the exporter and the client's token as a header.

        With that header the namenode does not sign the request itself (Trust.headers). Raises AccessDenied unless the
        token is for one of `whats` and the exporter is relayed, or ExporterAway.
        """
        ino, token = request.match_info["ino"], request.query.get(routes.PASS, "")
        is_number = ino.isascii() and ino.isdigit() and len(ino) < len(str(FIRST_EXPORT_INODE))
        place = self._exported.place(InodeId(int(ino))) if is_number else None
        if place is None or not any(self._trust.has_given(place.exporter, what, token) for what in whats):
            raise AccessDenied("the access token is missing, invalid or expired: request the file by its path")
        route = self._exported.route(place)
        if not route.is_tunnel:
            raise AccessDenied("this export is not relayed by the namenode: request the file by its path")
        return route, {routes.HEADER_PASS: token}


def _upstream_url(route: Route, request: web.Request) -> URL:
    return URL(route.url + request.rel_url.raw_path_qs, encoded=True)


def _headers(answer: aiohttp.ClientResponse, name: bytes, *, to_be_saved: bool) -> dict[str, str]:
    """Return the headers to send to the client for an exporter's response about the file `name`."""
    headers = {one: answer.headers[one] for one in _RESPONSE_HEADERS if one in answer.headers}
    if answer.status >= 400:
        return headers | {"Content-Type": "application/json", "X-Content-Type-Options": "nosniff"}
    headers |= {**sent_headers(name, to_be_saved=to_be_saved), "Cache-Control": "private, no-cache"}
    if (kind := answer.headers.get("Content-Type", "")).startswith(_PARTS):
        headers |= {"Content-Type": kind, "Content-Security-Policy": "sandbox"}  # each part has its own content type
    return headers
