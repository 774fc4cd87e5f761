"""With mutual TLS, restricts server-to-server routes to peers that present a server certificate of the cluster.

This check is in addition to request signatures.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable

from aiohttp import web
from aiohttp.typedefs import Middleware

from dfslib.errors import AccessDenied
from dfslib.runtime.audit import log_request
from dfslib.runtime.server_name import SERVER_NAME, is_of_server
from dfslib.wire import messages
from dfslib.wire.api import is_for_servers
from dfslib.wire.error_headers import error_headers
from dfslib.wire.versions import Role


def require_server_certificate(role: Role) -> Middleware:
    """Return middleware that enforces the check for this role. It must precede all that responds or relays."""

    @web.middleware
    async def certified(
        request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        is_internal = is_for_servers(role, request.method, request.rel_url.raw_path)
        if is_internal and not _is_own(request) and not is_of_server(request.get_extra_info("peercert")):
            message = (
                f"this route is for cluster servers: present a certificate from the cluster's CA for {SERVER_NAME}"
            )
            return _refusal(request, AccessDenied(f"{message} (DFS_TLS_CERT)"))
        return await handler(request)

    return certified


def _is_own(request: web.Request) -> bool:
    """Return whether the request came over a connection that this node opened to a server it has verified.

    Such a connection arrives through a socket pair (`Node.serve_own_connections`).
    """
    return getattr(request.get_extra_info("socket"), "family", None) == socket.AF_UNIX


def _refusal(request: web.Request, error: AccessDenied) -> web.Response:
    """Log the refusal, and return a response that closes the connection without reading the rest of the request."""
    log_request("refused", request, reason=error)
    response = web.Response(
        status=error.http_status,
        body=messages.encode_error(error),
        content_type="application/json",
        headers=error_headers(error),
    )
    response.force_close()
    return response
