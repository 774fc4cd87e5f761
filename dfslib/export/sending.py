"""Files as answers, sent from the page cache (sendfile).

A file may change while it is sent. Each window is followed by a look at the file, and the last bytes of all leave
only when nothing has changed: no answer that is whole has bytes of two contents. One that breaks off has told its
length, and the client notices.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.datanode.web.whole_files import STALL_S, in_thread
from dfslib.errors import DfsError
from dfslib.export.folder import OpenFile
from dfslib.model import format_etag
from dfslib.runtime.disk import Disk
from dfslib.transfer.content_answer import Planned, plan
from dfslib.wire.conditions import Selected
from dfslib.wire.ranges import ByteRange

_SMALL_BYTES: Final = 256 << 10
"""Read by a thread and written at once. As much is held back of a larger answer, until the end."""
_WINDOW_BYTES: Final = 4 << 20
_SAMPLES_APART: Final = 128 << 10
"""The kernel reads ahead by as much."""


async def answer_file(
    request: web.Request,
    pool: ThreadPoolExecutor,
    file: OpenFile,
    headers: Mapping[str, str],
    new_boundary: Callable[[], str],
    disk: Disk,
) -> web.StreamResponse:
    """All of the file, the ranges asked for, 304 or 416. Raises ConditionFailed, Stale, InputOutput."""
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
        reason = str(error) or "the client takes nothing"
        raise ConnectionAbortedError(f"the answer was cut off: {reason}") from error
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
    """Its parts, cut into pieces: the last one is small."""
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
        raise ConnectionResetError("the client has gone")
    if transport.get_extra_info("ssl_object") is None:
        if not _is_in_memory(file.descriptor, window, disk):  # the event loop does not wait for the disk
            await in_thread(pool, partial(_bring_to_memory, file, window))
        loop, count = asyncio.get_running_loop(), window.end - window.start
        try:
            sent = await loop.sendfile(transport, file.file, window.start, count, fallback=False)
        except asyncio.SendfileNotAvailableError:  # a file system without it
            sent = 0
        window = ByteRange(window.start + sent, window.end)
    for at in range(window.start, window.end, _SMALL_BYTES):
        data = await in_thread(pool, partial(file.read, at, min(window.end, at + _SMALL_BYTES)))
        await response.write(data)


def _is_in_memory(descriptor: int, window: ByteRange, disk: Disk) -> bool:
    """As far as some bytes of it tell."""
    byte = bytearray(1)
    try:
        for at in (*range(window.start, window.end, _SAMPLES_APART), window.end - 1):
            disk.read_in_memory(descriptor, byte, at)
    except OSError:  # it would have to wait, or the file system cannot tell
        return False
    return True


def _bring_to_memory(file: OpenFile, window: ByteRange) -> None:
    for at in range(window.start, window.end, _SMALL_BYTES):
        file.read(at, min(window.end, at + _SMALL_BYTES))
