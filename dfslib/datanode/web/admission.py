"""Authorization middleware: enforces the access level that wire/api.py assigns to each route."""

from __future__ import annotations

import re
from typing import Final

from aiohttp import web

from dfslib.datanode.services import SERVICES
from dfslib.errors import AccessDenied
from dfslib.model import BlockId, parse_block
from dfslib.peer.enrolment.trust import Trust
from dfslib.security import access_tokens
from dfslib.security.signatures import Message
from dfslib.transfer.http_errors import Handler, error_response
from dfslib.transfer.routing import declared_path
from dfslib.wire import routes
from dfslib.wire.api import Who, may
from dfslib.wire.inline_layouts import layout_in
from dfslib.wire.paths import parse_query

_IN_URL: Final = re.compile(rf"(?:^|&){routes.PASS}=([^&]*)")
"""Tokens are never percent-encoded, and parsing the whole query would cost more than verifying the token."""


@web.middleware
async def admitted(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Reject a request with AccessDenied unless it has the signature or token that its route requires."""
    trust = request.app[SERVICES].trust
    path = declared_path(request.match_info.route)
    if path is None:
        return await handler(request)
    who = may(request.method, path)
    if who is not Who.OPEN and not _has_key(trust, request):
        if who is Who.WHOLE:
            await request.app[SERVICES].metrics_access.require(request.headers.get("Authorization", ""))
        elif who is not Who.PASS:
            error = AccessDenied("this route requires a request signed by the datanode's namenode")
            return error_response(error, {routes.HEADER_CHALLENGE: trust.challenge})
        else:
            _require_pass(trust, request, path)
    return await handler(request)


def _has_key(trust: Trust, request: web.Request) -> bool:
    """Return whether the request proves possession of this datanode's key, which permits everything."""
    text = request.headers.get(routes.HEADER_SIGNATURE)
    if text is None:
        return trust.has_key(request.headers.get(routes.HEADER_PASS, ""))
    about = routes.signed_headers(request.headers)
    return trust.is_signed_by_namenode(text, Message(request.method, request.raw_path, about=about))


def _require_pass(trust: Trust, request: web.Request, path: str) -> None:
    token = request.headers.get(routes.HEADER_PASS, "")
    if not token and (found := _IN_URL.search(request.rel_url.raw_query_string)):
        token = found[1]
    if request.method != "PUT":
        trust.require_access_token(_scope(request, path), token)
    elif routes.HEADER_GRANT not in request.headers and not trust.may_write(_block(request), token):
        # A write grant carries its own tokens, which relaying.py checks.
        raise AccessDenied("storing a block requires an access token that the namenode issued for it")


def _scope(request: web.Request, path: str) -> access_tokens.Scope:
    """Return the scope (the resource) that an access token must cover to authorize this read request."""
    if path.startswith(routes.FILES):
        query, names = request.rel_url.raw_query_string, request.match_info
        return access_tokens.of_file(names["ino"], names["version"], routes.found_at_in(query), layout_in(query))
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
    """Return the block ID in the request's path. A malformed ID yields -1, which no access token matches."""
    try:
        return parse_block(request.match_info["block"])
    except ValueError:
        return BlockId(-1)
