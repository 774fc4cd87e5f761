"""Recognizes the plain download of a small file, which short_requests.py serves without aiohttp.

Plain means a valid URL with a fresh inline layout, and no header that could change the response. file_routes.py serves
every other download, and reports all errors.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from dfslib.datanode.layouts import BodyPiece, VersionLayout
from dfslib.datanode.services import Services
from dfslib.datanode.store.block_store import BlockStore
from dfslib.datanode.web.file_routes import file_headers
from dfslib.datanode.web.reads import read_if_in_memory
from dfslib.errors import DfsError
from dfslib.model import InodeId, format_version_etag
from dfslib.security import access_tokens
from dfslib.transfer.content_answer import content_headers
from dfslib.wire import routes
from dfslib.wire.conditions import Selected, http_date
from dfslib.wire.paths import decode_component
from dfslib.wire.reads import BlockRange
from dfslib.wire.servers import identity
from dfslib.wire.versions import Role

_GET: Final = re.compile(
    (
        rf"GET {routes.FILES}/(?P<ino>\d{{1,19}})/(?P<version>\d{{1,19}})/(?P<name>[\w.~%!$&'()*+,;=:@-]{{1,765}})"
        rf"\?(?P<query>{routes.FOUND_AT}=[\w-]{{1,1024}}&{routes.MTIME_NS}=-?\d{{1,19}}"
        rf"&{routes.LAYOUT}=(?P<layout>[\w-]{{1,256}})&{routes.PASS}=(?P<token>{access_tokens.PASS})"
        rf"(?:&{routes.COUNTED_FOR}=\w{{1,32}})?) HTTP/1\.1\r\n"
        r"(?i:Host: (?P<host>[!-~]{1,300})\r\n"
        r"(?:(?:(?:User-Agent|Accept|Accept-Encoding): [ -~]{0,300}|Connection: keep-alive)\r\n){0,4})\r\n"
    ).encode()
)
"""The URL as the namenode builds it, with the headers that curl and common HTTP libraries send by default."""
_SERVER: Final = f"{routes.HEADER_SERVER}: {identity(Role.DATANODE)}\r\n"


class ShortFile(NamedTuple):
    """An authorized download. Its response is `head`, followed by the bytes of `pieces`."""

    request: bytes
    head: bytes
    pieces: list[BodyPiece]
    meter: Callable[[int], None]


def parse_short_file(
    data: bytes, services: Services, is_own_host: Callable[[str], bool], wall_ns: int
) -> ShortFile | None:
    """Parse the plain download at the start of `data`, or return None if there is none. Event loop only."""
    match = _GET.match(data)
    if match is None:
        return None
    ino, version, name, query, encoded, token, host = map(bytes.decode, match.groups())
    if not is_own_host(host):
        return None
    try:
        services.trust.require_access_token(access_tokens.of_file(ino, version, encoded), token)
        layout = services.layouts.from_url(InodeId(int(ino)), int(version), encoded, services.trust.now_s)
        if layout is None:
            return None
        head = _head(layout, decode_component(name), wall_ns)
    except DfsError:  # aiohttp repeats the checks and reports the error
        return None
    return ShortFile(match[0], head, list(layout.pieces(0, layout.body.size)), services.downloads.meter(query))


def read_file_if_in_memory(store: BlockStore, file: ShortFile) -> bytes | None:
    """Read and verify a file that is one range of a local block in the page cache. Return None for any other."""
    if len(file.pieces) != 1 or (piece := file.pieces[0]).block is None:
        return None
    found = read_if_in_memory(store, BlockRange(piece.block, piece.start, piece.end))
    return found.data if found is not None and len(found.data) == len(piece) else None


def _head(layout: VersionLayout, name: bytes, wall_ns: int) -> bytes:
    body = layout.body
    selected = Selected(format_version_etag(body.ino, body.version), body.mtime_ns)
    headers = content_headers(selected, file_headers(name, to_be_saved=False))
    lines = "\r\n".join(map(": ".join, headers.items()))
    return (
        f"HTTP/1.1 200 OK\r\n{lines}\r\nContent-Length: {body.size}\r\nDate: {http_date(wall_ns)}\r\n{_SERVER}\r\n"
    ).encode()
