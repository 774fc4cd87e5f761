"""Send exported files as HTTP responses, using sendfile.

A file may change while it is sent. It is checked after each window, and the last bytes are sent only if it is
unchanged, so a complete response never mixes two versions. The client detects an aborted one by its Content-Length.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError
from dfslib.export.folder import OpenFile
from dfslib.model import format_etag
from dfslib.runtime.disk import Disk
from dfslib.transfer.content_answer import Planned, plan
from dfslib.transfer.whole_files import STALL_S, in_thread
from dfslib.wire.conditions import Selected
from dfslib.wire.ranges import ByteRange

_SMALL_BYTES: Final = 256 << 10
"""Responses up to this size are read in a thread and written at once. Larger ones hold back this much to the end."""
_WINDOW_BYTES: Final = 4 << 20
_SAMPLES_APART: Final = 128 << 10
"""The kernel's readahead size."""


async def answer_file(
    request: web.Request,
    pool: ThreadPoolExecutor,
    file: OpenFile,
    headers: Mapping[str, str],
    new_boundary: Callable[[], str],
    disk: Disk,
) -> web.StreamResponse:
    """Respond with the file, the requested ranges, 304 or 416. Raises ConditionFailed, Stale or InputOutput."""
    attr = file.attr
    planned = plan(request, Selected(format_etag(attr), attr.mtime_ns), attr.size, headers, new_boundary)
    if isinstance(planned, web.Response):
        return planned
    if planned.size <= _SMALL_BYTES:
        data = b"".join([await _part(pool, file, part) for part in planned.parts])
        return web.Response(status=planned.status, headers=planned.headers, body=data)
    response = web.StreamResponse(status=planned.status, headers=planned.headers)
    response.content_length = planned.size
    await response.prepare(request)
    try:
        await _send(request, response, pool, file, planned, disk)
    except (DfsError, TimeoutError) as error:
        reason = str(error) or "the client stopped reading"
        raise ConnectionAbortedError(f"response aborted: {reason}") from error
    await response.write_eof()
    return response


async def _part(pool: ThreadPoolExecutor, file: OpenFile, part: ByteRange | bytes) -> bytes:
    return part if isinstance(part, bytes) else await in_thread(pool, partial(file.read, *part))


async def _send(
    request: web.Request,
    response: web.StreamResponse,
    pool: ThreadPoolExecutor,
    file: OpenFile,
    planned: Planned,
    disk: Disk,
) -> None:
    windows = list(_windows(planned))
    for number, window in enumerate(windows, 1):
        async with asyncio.timeout(STALL_S):
            if isinstance(window, ByteRange) and number < len(windows):
                await _send_window(request, response, pool, file, window, disk)
                file.require_unchanged()
                continue
            data = await _part(pool, file, window)
            file.require_unchanged()
            await response.write(data)


def _windows(planned: Planned) -> Iterator[ByteRange | bytes]:
    """Split the response into the chunks (windows) that are sent one at a time. Each range ends with a small chunk."""
    for part in planned.parts:
        if isinstance(part, bytes):
            yield part
            continue
        at = part.start
        while at < part.end:
            end = min(part.end, at + _WINDOW_BYTES)
            if end == part.end and end - at > _SMALL_BYTES:
                end -= _SMALL_BYTES
            yield ByteRange(at, end)
            at = end


async def _send_window(
    request: web.Request,
    response: web.StreamResponse,
    pool: ThreadPoolExecutor,
    file: OpenFile,
    window: ByteRange,
    disk: Disk,
) -> None:
    transport = request.transport
    if transport is None or transport.is_closing():
        raise ConnectionResetError("the client disconnected")
    if transport.get_extra_info("ssl_object") is None:
        if not _is_in_memory(file.descriptor, window, disk):  # sendfile must not block the event loop
            await in_thread(pool, partial(_bring_to_memory, file, window))
        loop, count = asyncio.get_running_loop(), window.end - window.start
        try:
            sent = await loop.sendfile(transport, file.file, window.start, count, fallback=False)
        except asyncio.SendfileNotAvailableError:  # not supported by the file system
            sent = 0
        window = ByteRange(window.start + sent, window.end)
    for at in range(window.start, window.end, _SMALL_BYTES):
        data = await in_thread(pool, partial(file.read, at, min(window.end, at + _SMALL_BYTES)))
        await response.write(data)


def _is_in_memory(descriptor: int, window: ByteRange, disk: Disk) -> bool:
    """Estimate whether a window is in the page cache, by sampling single bytes."""
    byte = bytearray(1)
    try:
        for at in (*range(window.start, window.end, _SAMPLES_APART), window.end - 1):
            disk.read_in_memory(descriptor, byte, at)
    except OSError:  # it would block, or the file system does not support RWF_NOWAIT
        return False
    return True


def _bring_to_memory(file: OpenFile, window: ByteRange) -> None:
    for at in range(window.start, window.end, _SMALL_BYTES):
        file.read(at, min(window.end, at + _SMALL_BYTES))
