"""Who answers: what servers of DFS say of themselves with each answer, and how others are known.

Something that is no namenode answers, too: a datanode, a web server, a namenode under a path that it does not have.
What it says of a file is not to be believed.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from dfslib.errors import NoSuchAddress
from dfslib.version import VERSION
from dfslib.wire import routes
from dfslib.wire.versions import Role

_OF_ALL: Final = frozenset({416, 500, 502, 503, 504})
"""Refusals that say nothing about a file: a server is ill, or a proxy while the one behind it is away."""
NEEDS_TLS: Final = HTTPStatus.UPGRADE_REQUIRED
"""What a server that speaks HTTPS answers to plain HTTP (RFC 2817, 4.2)."""
SPEAKS_HTTPS: Final = "speaks HTTPS: its URL begins with https://"
UNREACHED: Final = "where a firewall is in the way, its owner says `dfs export --relay`"
"""For a client that does not reach an exporter which the namenode does."""


def identity(role: Role) -> str:
    """The value of `routes.HEADER_SERVER`."""
    return f"{role}/{VERSION}"


def wrong_server(status: int, headers: Mapping[str, str], wanted: Role) -> str:
    """What is wrong where the answer is not that of a `wanted`, as the rest of a sentence that begins with its URL, or
    "". Names of `headers` are found in any case."""
    if status == NEEDS_TLS:
        return SPEAKS_HTTPS
    if server := headers.get(routes.HEADER_SERVER):
        role = server.partition("/")[0]
        if role != wanted:
            return f"is a {role}, and no {wanted}"
        if headers.get(routes.HEADER_ERROR) == NoSuchAddress.code:
            return f"is no address of a {wanted}: its URL has no path, as http://host:8180/"
        return ""
    return "" if status in _OF_ALL else another_server(status, headers, wanted)


def another_server(status: int, headers: Mapping[str, str], wanted: Role) -> str:
    """As `wrong_server`, where the answer is known to be none of DFS."""
    said = f"{status} {HTTPStatus(status).phrase}" if status in set(HTTPStatus) else str(status)
    return f"is no {wanted} of DFS: {headers.get('Server') or 'another server'} answers there, with {said}"
