"""`/files/INO/VERSION/NAME`: serve whole files, assembled from blocks according to their layout."""

from __future__ import annotations

import logging
import re
from base64 import urlsafe_b64decode
from collections.abc import Mapping
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.datanode.layouts import BodyPiece, VersionLayout, collect, etag_of
from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.web.answers import Representation, answer
from dfslib.datanode.web.sending import SMALL_BYTES, Replan
from dfslib.errors import DfsError, InputOutput, InvalidArgument, NotEnoughDatanodes, NotFound, RangeNotSatisfiable
from dfslib.model import FILE_SIZE_MAX, InodeId
from dfslib.runtime.logs import event
from dfslib.wire import routes
from dfslib.wire.conditions import parse_conditions
from dfslib.wire.content_types import sent_headers
from dfslib.wire.inline_layouts import layout_in
from dfslib.wire.paths import decode_component, display
from dfslib.wire.ranges import parse_ranges

log = logging.getLogger("dfs.files")

_NUMBER_MAX: Final = (1 << 64) - 1
_MTIME_NS: Final = re.compile(rf"(?:^|&){routes.MTIME_NS}=(-?[0-9]{{1,19}})(?:&|$)")
"""A regular expression is cheaper than parsing the query."""


async def get_file(request: web.Request) -> web.StreamResponse:
    """Serve a file for GET and HEAD. If it changed since the redirect, serve the current version at that path."""
    ino = InodeId(_number(request, "ino"))
    version = _number(request, "version")
    encoded = request.rel_url.raw_path.split("/", 4)[4]
    path = _found_at(request)
    services = request.app[SERVICES]
    layouts = services.layouts
    # The mtime can change without a new version, so date conditions need a fresh layout.
    conditions = parse_conditions(request.headers)
    dated = conditions.if_modified_since or conditions.if_unmodified_since
    span = _span(request)
    if dated:
        layout = await layouts.refetch(ino, version, path, span)
    else:
        inline = layouts.from_url(ino, version, layout_in(request.rel_url.raw_query_string), services.trust.now_s)
        layout = inline or await layouts.get(ino, version, path, _mtime_ns(request), span)
    try:
        return await _answer(request, layout, encoded)
    except (NotFound, InputOutput, NotEnoughDatanodes) as error:
        # A block may be gone because the namenode has moved its bytes to another one.
        again = await layouts.refetch(ino, layout.body.version, path, span)
        if again.body == layout.body:
            kind = NotEnoughDatanodes if isinstance(error, NotEnoughDatanodes) else InputOutput
            raise kind(f"file {display(encoded)!r} (inode {ino}): {error}") from error
        log.info(event("layout has changed", ino=ino, name=display(encoded), reason=error))
        return await _answer(request, again, encoded)


async def _answer(request: web.Request, layout: VersionLayout, encoded: str) -> web.StreamResponse:
    body, services = layout.body, request.app[SERVICES]
    content = Representation(
        what=f"file {display(encoded)!r} (inode {body.ino})",
        size=body.size,
        etag=etag_of(body),
        pieces=layout.pieces,
        mtime_ns=body.mtime_ns,
        headers=_headers(request, decode_component(encoded)),
        unlisted=partial(services.layouts.unlisted, layout),
        replan=lambda start, end: _replan(services, layout, start, end),
        meter=services.downloads.meter(request.rel_url.raw_query_string),
    )
    if body.size <= SMALL_BYTES:  # read in one step
        return await answer(request, services, content)
    with services.downloads.running(layout):
        return await answer(request, services, content)


def _headers(request: web.Request, name: bytes) -> Mapping[str, str]:
    # The URL contains an access token, so it must not be cached for others or leak to other sites.
    to_be_saved = routes.DOWNLOAD in request.rel_url.raw_query_string and routes.DOWNLOAD in request.query
    return {**sent_headers(name, to_be_saved=to_be_saved), "Cache-Control": "private"}


def _replan(services: Services, layout: VersionLayout, start: int, end: int) -> Replan:
    async def replan(sent: int) -> list[BodyPiece] | None:
        try:
            again = await services.layouts.refetch(
                InodeId(layout.body.ino), layout.body.version, span=range(start + sent, end)
            )
        except DfsError as error:
            log.warning(event("cannot refetch the layout", ino=layout.body.ino, reason=error))
            return None
        if again.body.version != layout.body.version or again.body == layout.body:
            return None  # different content, or the same blocks: neither can complete this response
        return await collect(again.pieces(start + sent, end))

    return replan


def _span(request: web.Request) -> range | None:
    """Return a byte range that contains those of the Range header, or None if there are none.

    The file's size is not known yet. A range counted from the end is therefore wrong, which costs one more request.
    """
    try:
        ranges = parse_ranges(request.headers.get("Range"), FILE_SIZE_MAX)
    except RangeNotSatisfiable:  # reported later, with the file's size
        return None
    return range(min(one.start for one in ranges), max(one.end for one in ranges)) if ranges else None


def _found_at(request: web.Request) -> bytes:
    """Return the path at which the namenode found the file, from the query string, or b"" if it is absent."""
    try:
        return urlsafe_b64decode(routes.found_at_in(request.rel_url.raw_query_string) + "==")
    except ValueError:
        raise InvalidArgument(f"parameter {routes.FOUND_AT} is not valid base64url", request.path) from None


def _mtime_ns(request: web.Request) -> int | None:
    """Return the mtime from the query, or None if it is absent."""
    found = _MTIME_NS.search(request.rel_url.raw_query_string)
    return int(found[1]) if found else None


def _number(request: web.Request, name: str) -> int:
    text = request.match_info[name]
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and int(text) <= _NUMBER_MAX):
        raise InvalidArgument(f"{text!r} is not a valid inode or version number", request.path)
    return int(text)
