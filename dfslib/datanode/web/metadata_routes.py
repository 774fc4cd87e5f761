"""`/metadata`: store, list, fetch and delete the files of the metadata archive."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future

from aiohttp import web

from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.store.metadata_files import MetadataFile, MetadataWriter, OpenMetadataFile, check_name
from dfslib.datanode.web.receiving import parse_crc32c, receive
from dfslib.errors import InvalidArgument, NotFound
from dfslib.transfer.answers import answer_json
from dfslib.transfer.body import pieces
from dfslib.transfer.whole_files import in_thread, send_file
from dfslib.wire import routes
from dfslib.wire.messages import MetadataFileBody, MetadataListBody
from dfslib.wire.positions import parse_position


async def list_metadata(request: web.Request) -> web.Response:
    """List the files with a valid trailer, sorted by name."""
    services = request.app[SERVICES]
    files = await in_thread(services.pool, services.metadata.all)
    return answer_json(MetadataListBody([_body(file) for file in files]))


async def put_metadata(request: web.Request) -> web.Response:
    """Store a file durably, then respond with 201, or 200 if it replaced another."""
    services = request.app[SERVICES]
    name = _name_of(request)
    expected = parse_crc32c(request.headers.get(routes.HEADER_CRC32C))
    if expected is None:
        raise InvalidArgument(f"the header {routes.HEADER_CRC32C} is missing", request.path)
    position = request.headers.get(routes.HEADER_POSITION, "")
    if position:
        parse_position(position)
    length = request.content_length or 0
    body = pieces(request, services.body_timeout_s)
    stored, created = await receive(
        services, body, lambda: MetadataWriter(services.metadata, name, expected, length, position)
    )
    return answer_json(_body(stored), 201 if created else 200)


async def get_metadata(request: web.Request) -> web.StreamResponse:
    """Serve GET and HEAD. GET verifies the whole file before sending the first byte, and again while sending."""
    services = request.app[SERVICES]
    name = _name_of(request)
    checked = request.method == "GET"
    opened = await _opened(services, name, checked)
    described = opened.described
    headers = {
        "Content-Type": "application/octet-stream",
        "Content-Length": str(described.size),
        routes.HEADER_CRC32C: f"{described.crc32c:08x}",
    }
    try:
        if request.method == "HEAD":
            return web.Response(headers=headers)
        response = web.StreamResponse(headers=headers)
        await response.prepare(request)
        content = opened.pieces()
        await send_file(services.pool, lambda: next(content, b""), response)
    finally:
        services.pool.submit(opened.close)  # may block on a thread that is still reading
    await response.write_eof()
    return response


async def delete_metadata(request: web.Request) -> web.Response:
    """Delete a file durably and respond with 204."""
    services = request.app[SERVICES]
    name = _name_of(request)
    if not await in_thread(services.pool, lambda: services.metadata.delete(name)):
        raise NotFound("no such metadata archive file on this datanode", name)
    return web.Response(status=204)


async def _opened(services: Services, name: str, checked: bool) -> OpenMetadataFile:
    opening = services.pool.submit(_open, services, name, checked)
    try:
        return await asyncio.wrap_future(opening)
    except asyncio.CancelledError:
        opening.add_done_callback(_close_opened)  # the client disconnected, but the thread may still open the file
        raise


def _close_opened(opening: Future[OpenMetadataFile]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close()


def _open(services: Services, name: str, checked: bool) -> OpenMetadataFile:
    opened = services.metadata.open(name)
    if checked:
        try:
            opened.check()
        except BaseException:
            opened.close()
            raise
    return opened


def _name_of(request: web.Request) -> str:
    name = request.match_info["name"]
    check_name(name)
    return name


def _body(file: MetadataFile) -> MetadataFileBody:
    return MetadataFileBody(file.name, file.size, f"{file.crc32c:08x}")
