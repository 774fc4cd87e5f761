"""Routes that stream tar archives: `/trees/NAME.tar?path=PATH` for a directory tree, and `/batch` for listed files.

After an error, both the archive and the HTTP response are left unterminated, so tar, browsers and clients notice.
"""

from __future__ import annotations

from typing import Final

from aiohttp import web

from dfslib.datanode.layouts import VersionLayout, etag_of
from dfslib.datanode.services import SERVICES
from dfslib.datanode.web.archive import Archive, Member
from dfslib.datanode.web.tree_walk import Found, TreeWalk
from dfslib.errors import ConditionFailed, InvalidArgument
from dfslib.transfer.archives import archive_headers, member_of, tar_header
from dfslib.transfer.body import whole_body
from dfslib.transfer.http_errors import Handler
from dfslib.wire import tar
from dfslib.wire.messages import BatchBody, BatchPart, LayoutBody, decode
from dfslib.wire.paths import decode_component, parse_query

_BATCH_BYTES_MAX: Final = 4 << 20


def _tracked(handler: Handler) -> Handler:
    """Decorate a handler so that each request counts as a running download, whose blocks the namenode keeps."""

    async def tracked_handler(request: web.Request) -> web.StreamResponse:
        with request.app[SERVICES].downloads.running(None):
            return await handler(request)

    return tracked_handler


@_tracked
async def get_tree(request: web.Request) -> web.StreamResponse:
    """Stream a directory tree as a tar archive. Raises NotFound, NotADirectory or Unavailable."""
    values = parse_query(request.rel_url.raw_query_string)
    path = values.get("path", b"")
    if not path.startswith(b"/"):
        raise InvalidArgument("parameter 'path' must be an absolute path")
    walk = TreeWalk(request.app[SERVICES].namenode, path, values.get("within", b""))
    first = await walk.first_page()
    name = decode_component(request.rel_url.raw_name)  # `match_info` is already decoded
    response = web.StreamResponse(headers=archive_headers(name))
    if request.method == "HEAD":
        return response
    await response.prepare(request)
    archive = Archive(request.app[SERVICES], response, request.rel_url.raw_query_string)
    top = name.removesuffix(b".tar") + b"/"  # so that it is unpacked into one directory
    try:
        async for below, found in walk.below(first):
            if member := _member(top + below, found):
                await archive.add(member)
        await archive.end()
    except Exception as error:  # noqa: BLE001 - after the headers, aborting is the only way to report it
        await archive.abort(request, error)
    return response


@_tracked
async def get_batch(request: web.Request) -> web.StreamResponse:
    """Stream the files listed in a BatchBody as a tar archive, in order.

    If a file cannot be read, its error is raised before anything is sent. Layouts that the namenode omitted from the
    batch are fetched when their file is reached.
    """
    services = request.app[SERVICES]
    within = parse_query(request.rel_url.raw_query_string).get("within", b"")
    batch = decode(await whole_body(request, _BATCH_BYTES_MAX), BatchBody)
    bodies = await services.namenode.layouts(batch.files, within)
    for part, body in zip(batch.files, bodies, strict=True):
        if body is not None:
            _require_etag(part, body)
    response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
    await response.prepare(request)
    archive = Archive(services, response, request.rel_url.raw_query_string)
    try:
        for part, body in zip(batch.files, bodies, strict=True):
            layout = VersionLayout(body or _require_etag(part, await services.namenode.layout_of(part, within)))
            end = layout.body.size if part.end is None else min(part.end, layout.body.size)
            start = min(part.start, end)
            name = decode_component(part.path).lstrip(b"/")
            header = tar.file_header(name, end - start, layout.body.mtime_ns // 10**9)
            await archive.add(Member(header, layout, start, end))
        await archive.end()
    except Exception as error:  # noqa: BLE001 - after the headers, aborting is the only way to report it
        await archive.abort(request, error)
    return response


def _require_etag(part: BatchPart, body: LayoutBody) -> LayoutBody:
    if part.etag and part.etag != etag_of(body):
        raise ConditionFailed("the file no longer has the requested etag", part.path)
    return body


def _member(name: bytes, found: Found) -> Member | None:
    """Return the archive member called `name` for an entry, or None if its type cannot be archived."""
    about = member_of(name, found.entry)
    if about is None or found.layout is None:
        return None if about is None else Member(tar_header(about))
    about.size = found.layout.body.size
    return Member(tar_header(about), found.layout, 0, about.size)
