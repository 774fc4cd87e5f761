"""Identifies the server behind a response, and describes the mismatch if it is not the expected one.

A client may reach a datanode, a proxy, another web server, or a namenode under a wrong path. Such a response says
nothing reliable about a file.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from dfslib.errors import NoSuchAddress
from dfslib.version import VERSION
from dfslib.wire import routes
from dfslib.wire.versions import Role

_TIMED_OUT: Final = "the request took longer than the proxy allows, or was broken off: check the proxy's timeouts"
_PROXY_FAILURES: Final = {
    408: _TIMED_OUT,
    429: "the proxy limits the rate of requests",
    499: _TIMED_OUT,  # of nginx and Traefik
    500: "the proxy has failed: see its log",
    502: "the server behind the proxy is down, or the connection to it broke",
    503: "the proxy has no healthy server to send the request to",
    504: "the server behind the proxy did not answer in time, or the proxy's read timeout cut the request off",
}
"""The likely causes of a proxy's error pages that a retry may cure."""
_NEEDS_LOGIN: Final = "a proxy in front of DFS probably demands credentials of its own, or blocks this client"
_PROXY_REFUSALS: Final = {
    401: _NEEDS_LOGIN,
    403: _NEEDS_LOGIN,
    407: _NEEDS_LOGIN,
    411: "a proxy refuses chunked request bodies: allow them",
    413: "a proxy limits the size of request bodies: raise the limit (client_max_body_size in nginx)",
    414: "a proxy limits the length of URLs: raise the limit (large_client_header_buffers in nginx)",
}
"""The likely causes of a proxy's error pages that no retry cures."""
_HINTS: Final = {
    400: "if that is a proxy, it may refuse characters in the path, or expect https://",
    404: "if that is a proxy, it has no route for this host name or path",
    **dict.fromkeys((301, 302, 307, 308), "if that is a proxy, it may redirect to https:// or to a login page"),
}
_NEUTRAL_STATUSES: Final = frozenset({416, *_PROXY_FAILURES})
"""Statuses that say nothing about a file, whichever server sends them."""
NEEDS_TLS: Final = HTTPStatus.UPGRADE_REQUIRED
"""The status with which an HTTPS server answers plain HTTP (RFC 2817, 4.2)."""
SPEAKS_HTTPS: Final = "requires HTTPS: use a URL that begins with https://"
UNREACHED: Final = "if a firewall blocks it, run `dfs export --relay` on that machine"
"""Advice for a client that cannot reach an exporter although the namenode can."""


def identity(role: Role) -> str:
    """Return the value of `routes.HEADER_SERVER` for a server of this role."""
    return f"{role}/{VERSION}"


def wrong_server(status: int, headers: Mapping[str, str], wanted: Role) -> str:
    """Describe why a response is not from a `wanted` server, or return "" if it is or may be.

    The text continues a sentence that starts with the URL. `headers` must be case-insensitive.
    """
    if status == NEEDS_TLS:
        return SPEAKS_HTTPS
    if server := headers.get(routes.HEADER_SERVER):
        role = server.partition("/")[0]
        if role != wanted:
            return f"is a {role}, not a {wanted}"
        if headers.get(routes.HEADER_ERROR) == NoSuchAddress.code:
            return f"is not the address of a {wanted}: use a URL without a path, such as http://host:8180/"
        return ""
    return "" if status in _NEUTRAL_STATUSES else another_server(status, headers, wanted)


def another_server(status: int, headers: Mapping[str, str], wanted: Role) -> str:
    """Describe a response that is known not to come from DFS, in the same form as `wrong_server`."""
    if status in _PROXY_REFUSALS:
        return f"refused the request with {_status(status, headers)}: {_PROXY_REFUSALS[status]}"
    hint = f"; {_HINTS[status]}" if status in _HINTS else ""
    server = headers.get("Server") or "another server"
    return f"is not a DFS {wanted}: {server} responded with {_phrase(status)}{hint}"


def proxy_failure(status: int, headers: Mapping[str, str]) -> str:
    """Describe an error page that does not come from DFS, if a retry may cure it; else return ""."""
    return f"{_status(status, headers)}: {_PROXY_FAILURES[status]}" if status in _PROXY_FAILURES else ""


def _status(status: int, headers: Mapping[str, str]) -> str:
    return f"HTTP status {_phrase(status)} from {headers.get('Server') or 'a proxy'}"


def _phrase(status: int) -> str:
    return f"{status} {HTTPStatus(status).phrase}" if status in set(HTTPStatus) else str(status)
