"""Plan the response to a GET or HEAD of content: conditions, ranges and headers (RFC 9110, 13 and 14).

The caller reads and sends the bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from aiohttp import web

from dfslib.errors import RangeNotSatisfiable
from dfslib.transfer.http_errors import error_response
from dfslib.wire.conditions import Selected, http_date, parse_conditions, range_applies
from dfslib.wire.content_types import OCTETS
from dfslib.wire.ranges import ByteRange, parse_ranges


class Planned(NamedTuple):
    """The status, headers and body layout of a content response that has not been sent yet.

    The body consists of `parts`, in order: byte ranges of the content, and multipart delimiters.
    """

    status: int
    headers: Mapping[str, str]
    size: int
    parts: Sequence[ByteRange | bytes]


def plan(
    request: web.Request,
    selected: Selected,
    size: int,
    own_headers: Mapping[str, str],
    new_boundary: Callable[[], str],
) -> Planned | web.Response:
    """Plan the response for content of `size` bytes, either whole or in the requested ranges.

    Returns a finished response if no content is to be sent (304, 416 or HEAD). Raises ConditionFailed.
    """
    headers = {"ETag": selected.etag, "Accept-Ranges": "bytes", "Content-Type": OCTETS, **own_headers}
    if selected.mtime_ns is not None:
        headers["Last-Modified"] = http_date(selected.mtime_ns)
    if parse_conditions(request.headers).is_known(selected):
        return web.Response(status=304, headers=headers)
    ranges = None
    if request.method == "GET" and range_applies(request.headers.get("If-Range"), selected):  # not HEAD (14.2)
        try:
            ranges = parse_ranges(request.headers.get("Range"), size)
        except RangeNotSatisfiable as error:
            return error_response(error, {"Content-Range": f"bytes */{size}"})
    planned = _planned(headers, size, ranges, new_boundary)
    if request.method == "HEAD":
        length = {"Content-Length": str(planned.size)}
        return web.Response(status=planned.status, headers={**planned.headers, **length})
    return planned


def _planned(
    headers: Mapping[str, str], size: int, ranges: Sequence[ByteRange] | None, new_boundary: Callable[[], str]
) -> Planned:
    if not ranges:
        return Planned(200, headers, size, [ByteRange(0, size)])
    if len(ranges) == 1:
        part = ranges[0]
        return Planned(206, {**headers, "Content-Range": _content_range(part, size)}, part.end - part.start, [part])
    boundary = new_boundary()
    parts: list[ByteRange | bytes] = []
    for part in ranges:  # `multipart/byteranges` (14.6)
        head = (
            f"\r\n--{boundary}\r\nContent-Type: {headers['Content-Type']}\r\n"
            f"Content-Range: {_content_range(part, size)}\r\n\r\n"
        )
        parts += [head.encode(), part]
    parts.append(f"\r\n--{boundary}--\r\n".encode())
    length = sum(len(part) if isinstance(part, bytes) else part.end - part.start for part in parts)
    return Planned(206, {**headers, "Content-Type": f"multipart/byteranges; boundary={boundary}"}, length, parts)


def _content_range(part: ByteRange, size: int) -> str:
    return f"bytes {part.start}-{part.end - 1}/{size}"
