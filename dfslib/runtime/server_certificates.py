"""Where servers of a cluster know one another by certificates: what is for them alone is answered to nobody else.

That comes beside what they sign.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable

from aiohttp import web
from aiohttp.typedefs import Middleware

from dfslib.errors import AccessDenied
from dfslib.runtime.audit import tell
from dfslib.runtime.server_name import SERVER_NAME, is_of_server
from dfslib.wire import messages
from dfslib.wire.api import is_for_servers
from dfslib.wire.error_headers import error_headers
from dfslib.wire.versions import Role


def servers_alone(role: Role) -> Middleware:
    """The middleware for a server of this role. It is to come before all that answers, or passes something on."""

    @web.middleware
    async def certified(
        request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        is_theirs = is_for_servers(role, request.method, request.rel_url.raw_path)
        if is_theirs and not _is_own(request) and not is_of_server(request.get_extra_info("peercert")):
            said = f"this is for servers of the cluster, which show a certificate of its CA for {SERVER_NAME}"
            return _refusal(request, AccessDenied(f"{said} (DFS_TLS_CERT)"))
        return await handler(request)

    return certified


def _is_own(request: web.Request) -> bool:
    """Whether the node has made the connection itself, to a server whose certificate it has checked: then a pair of
    sockets leads here (Node.serve_own_connections)."""
    return getattr(request.get_extra_info("socket"), "family", None) == socket.AF_UNIX


def _refusal(request: web.Request, error: AccessDenied) -> web.Response:
    """Nothing more is read of the request."""
    tell("refused", request, reason=error)
    response = web.Response(
        status=error.http_status,
        body=messages.encode_error(error),
        content_type="application/json",
        headers=error_headers(error),
    )
    response.force_close()
    return response
