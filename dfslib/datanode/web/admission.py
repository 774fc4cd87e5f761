"""Who is answered: the table of addresses (wire/api.py) says whom each is for, and here they show it."""

from __future__ import annotations

import re
from typing import Final

from aiohttp import web

from dfslib.datanode.services import SERVICES
from dfslib.datanode.trust import Trust
from dfslib.errors import AccessDenied
from dfslib.model import BlockId
from dfslib.security import access_tokens
from dfslib.security.signatures import Message
from dfslib.transfer.http_errors import Handler, error_response
from dfslib.transfer.routing import declared_path
from dfslib.wire import routes
from dfslib.wire.api import Who, may
from dfslib.wire.paths import parse_query

_IN_URL: Final = re.compile(rf"(?:^|&){routes.PASS}=([^&]*)")
"""Nothing in a pass is ever percent-encoded, and to parse a query costs more than to check one."""


@web.middleware
async def admitted(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Raises AccessDenied where the request has no pass for what it wants."""
    trust = request.app[SERVICES].trust
    path = declared_path(request)
    if path is None:
        return await handler(request)
    who = may(request.method, path)
    if who is not Who.OPEN and not _has_key(trust, request):
        if who is Who.WHOLE:
            await request.app[SERVICES].metrics_access.require(request.headers.get("Authorization", ""))
        elif who is not Who.PASS:
            error = AccessDenied("this is for the namenode of this datanode, which signs what it asks")
            return error_response(error, {routes.HEADER_CHALLENGE: trust.challenge})
        else:
            _require_pass(trust, request, path)
    return await handler(request)


def _has_key(trust: Trust, request: web.Request) -> bool:
    """Whether the namenode asks, or who else has this datanode's key: he may do everything here."""
    text = request.headers.get(routes.HEADER_SIGNATURE)
    if text is None:
        return trust.has_key(request.headers.get(routes.HEADER_PASS, ""))
    about = routes.signed_headers(request.headers)
    return trust.is_of_namenode(text, Message(request.method, request.raw_path, about=about))


def _require_pass(trust: Trust, request: web.Request, path: str) -> None:
    shown = request.headers.get(routes.HEADER_PASS, "")
    if not shown and (found := _IN_URL.search(request.rel_url.raw_query_string)):
        shown = found[1]
    if request.method != "PUT":
        trust.require_access_token(_what(request, path), shown)
    elif routes.HEADER_GRANT not in request.headers and not trust.may_write(_block(request), shown):
        raise AccessDenied("a block is stored with a pass of the namenode for it")  # a grant has its own (relaying.py)


def _what(request: web.Request, path: str) -> access_tokens.Scope:
    """What is to be read."""
    if path.startswith(routes.FILES):
        return access_tokens.of_file(request.match_info["ino"], request.match_info["version"])
    if "part" in request.match_info:
        return access_tokens.of_part(request.path)
    if path != routes.BATCH and not path.startswith(routes.TREES):
        return access_tokens.BLOCKS
    values = parse_query(request.rel_url.raw_query_string)
    within = values.get("within", b"")
    return (
        access_tokens.of_batch(within)
        if path == routes.BATCH
        else access_tokens.of_tree(values.get("path", b""), within)
    )


def _block(request: web.Request) -> BlockId:
    """-1 where it is none: there is no pass for that."""
    text = request.match_info["block"]
    return BlockId(int(text, 16) if len(text) == 16 and text.isalnum() and text.isascii() else -1)
