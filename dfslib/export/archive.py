"""Stream a directory tree of an export as a tar archive."""

from __future__ import annotations

import asyncio
import tarfile
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError, NotFound
from dfslib.export.folder import Folder
from dfslib.export.services import Export
from dfslib.model import Entry, FileType, User
from dfslib.transfer.archives import archive_headers, member_of, tar_header
from dfslib.transfer.whole_files import STALL_S, in_thread
from dfslib.wire import tar
from dfslib.wire.attributes import attr_body
from dfslib.wire.exports import ENTRIES_MAX

_PIECE_BYTES: Final = 1 << 20


async def answer_archive(
    request: web.Request, pool: ThreadPoolExecutor, export: Export, path: bytes, user: User | None
) -> web.StreamResponse:
    """Respond with the directory at `path` as a tar archive. `path` ends in a slash, unless it is the export's root.

    Raises a DfsError if the directory cannot be listed. A later error aborts the response.
    """
    folder, top = export.folder, (path.strip(b"/") or export.path).rpartition(b"/")[2]
    first = await in_thread(pool, partial(folder.entries, path, b"", ENTRIES_MAX, user))
    response = web.StreamResponse(headers=archive_headers(top + b".tar"))
    if request.method == "HEAD":
        return response
    await response.prepare(request)
    try:
        async for below, entry in _walk(pool, folder, path, user, first):
            about = member_of(top + b"/" + below, attr_body(entry.attr))
            if about is None:
                continue
            if entry.attr.type is FileType.FILE:
                await _send_file(response, pool, folder, path + below, user, about)
            else:
                await _write(response, tar_header(about))
        await _write(response, tar.END)
    except DfsError as error:
        with suppress(TimeoutError):
            await _write(response, tar.UNFINISHED)  # tar would take a stop between members for a normal end
        raise ConnectionAbortedError(f"the archive of {path!r} was aborted: {error}") from error
    except TimeoutError as error:
        raise ConnectionAbortedError(f"the archive of {path!r} was aborted: the client stopped reading") from error
    await response.write_eof()
    return response


async def _walk(
    pool: ThreadPoolExecutor, folder: Folder, top: bytes, user: User | None, first: tuple[list[Entry], bool]
) -> AsyncIterator[tuple[bytes, Entry]]:
    """Yield each entry with its path relative to `top`, directories before their contents."""
    waiting = [b""]
    while waiting:
        directory = waiting.pop()
        entries, more = first
        if directory:
            entries, more = await in_thread(pool, partial(folder.entries, top + directory, b"", ENTRIES_MAX, user))
        while entries:
            for entry in entries:
                path = directory + entry.name
                yield path, entry
                if entry.attr.is_dir:
                    waiting.append(path + b"/")
            if not more:
                break
            after = entries[-1].name
            entries, more = await in_thread(pool, partial(folder.entries, top + directory, after, ENTRIES_MAX, user))


async def _send_file(
    response: web.StreamResponse,
    pool: ThreadPoolExecutor,
    folder: Folder,
    path: bytes,
    user: User | None,
    about: tarfile.TarInfo,
) -> None:
    """Write one file into the tar archive, or nothing if the file was removed.

    Raises a DfsError if it cannot be opened, and ConnectionAbortedError if reading fails after its header is sent.
    """
    try:
        file = await in_thread(pool, partial(folder.open, path, user))
    except NotFound:
        return
    try:
        about.size = file.attr.size
        await _write(response, tar_header(about))
        for at in range(0, about.size, _PIECE_BYTES):
            data = await in_thread(pool, partial(file.read, at, min(about.size, at + _PIECE_BYTES)))
            await _write(response, data)
        await _write(response, bytes(-about.size % tar.BLOCK))
    except DfsError as error:  # nothing more may be written: it would become the file's content
        raise ConnectionAbortedError(f"the archive was aborted at {path!r}: {error}") from error
    finally:
        file.close()


async def _write(response: web.StreamResponse, data: bytes) -> None:
    """Write to the client. Raises TimeoutError if it stalls."""
    async with asyncio.timeout(STALL_S):
        await response.write(data)
