"""Many files as one archive, made while it is sent: `/trees/NAME.tar?path=PATH`, a directory with all that is below it,
and `/batch`, the files that are asked for.

An archive that broke off has no end, and its connection none either: tar, browsers and clients notice.
"""

from __future__ import annotations

import tarfile
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final
from urllib.parse import quote_from_bytes

from aiohttp import web

from dfslib.datanode.layouts import VersionLayout
from dfslib.datanode.services import SERVICES
from dfslib.datanode.web.archive import Archive, Member
from dfslib.errors import DfsError, InvalidArgument, IsADirectory, NotADirectory, NotFound, Stale
from dfslib.model import InodeId
from dfslib.transfer.body import whole_body
from dfslib.wire import tar
from dfslib.wire.attributes import name_of_body
from dfslib.wire.messages import AttrBody, BatchBody, BatchPart, decode
from dfslib.wire.paths import decode_component, encode_path, parse_query

_TYPES: Final = {
    "file": tarfile.REGTYPE,
    "directory": tarfile.DIRTYPE,
    "symlink": tarfile.SYMTYPE,
    "fifo": tarfile.FIFOTYPE,
    "character": tarfile.CHRTYPE,
    "block": tarfile.BLKTYPE,
}
"""Sockets are left out: they mean nothing elsewhere."""
_BATCH_BYTES_MAX: Final = 4 << 20


def archive_headers(name: bytes) -> dict[str, str]:
    """Of an answer that is saved under this name."""
    return {
        "Content-Type": "application/x-tar",
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote_from_bytes(name, safe='')}",
    }


async def get_tree(request: web.Request) -> web.StreamResponse:
    """Raises NotFound, NotADirectory where there is no such directory, Unavailable."""
    values = parse_query(request.rel_url.raw_query_string)
    path = values.get("path", b"")
    if not path.startswith(b"/"):
        raise InvalidArgument("parameter 'path' must be an absolute path")
    listing = _Listing(request, path, values.get("within", b""))
    first = await listing.page(path, b"")
    name = decode_component(request.match_info["name"])
    response = web.StreamResponse(headers=archive_headers(name))
    if request.method == "HEAD":
        return response
    await response.prepare(request)
    archive = Archive(request.app[SERVICES], response)
    top = name.removesuffix(b".tar") + b"/"  # so that it is unpacked into one directory
    try:
        async for below, entry in listing.walk(first):
            if member := await _member(listing, below, top + below, entry):
                await archive.add(member)
        await archive.end()
    except Exception as error:
        raise ConnectionAbortedError(f"the archive of {path!r} was cut off") from error
    return response


async def get_batch(request: web.Request) -> web.StreamResponse:
    """The files of a BatchBody, in its order. Raises what keeps one from being read, before anything is sent."""
    services = request.app[SERVICES]
    within = parse_query(request.rel_url.raw_query_string).get("within", b"")
    batch = decode(await whole_body(request, _BATCH_BYTES_MAX), BatchBody)
    layouts = [VersionLayout(body) for body in await services.namenode.layouts(batch, within)]
    response = web.StreamResponse(headers={"Content-Type": "application/x-tar"})
    await response.prepare(request)
    archive = Archive(services, response)
    try:
        for part, layout in zip(batch.files, layouts, strict=True):
            end = layout.body.size if part.end is None else min(part.end, layout.body.size)
            start = min(part.start, end)
            name = decode_component(part.path).lstrip(b"/")
            header = tar.file_header(name, end - start, layout.body.mtime_ns // 10**9)
            await archive.add(Member(header, layout, start, end))
        await archive.end()
    except Exception as error:
        raise ConnectionAbortedError("the batch was cut off") from error
    return response


class _Listing:
    """All that is below a directory, a directory before what is in it."""

    def __init__(self, request: web.Request, root: bytes, within: bytes) -> None:
        """`within`: the directory that who asks is bound to, if any."""
        self._within = within
        self._namenode = request.app[SERVICES].namenode
        self._layouts = request.app[SERVICES].layouts
        self._root = root.rstrip(b"/")

    async def layout(self, below: bytes, entry: AttrBody) -> VersionLayout | None:
        """Of the file that was listed, or of the one that has taken its name since; None where that has no file now."""
        path = self._root + b"/" + below
        with suppress(NotFound, NotADirectory, IsADirectory):
            try:
                return await self._layouts.get(InodeId(entry.ino), entry.version, path)
            except Stale:
                (body,) = await self._namenode.layouts(BatchBody([BatchPart(encode_path(path))]), self._within)
                return VersionLayout(body)
        return None

    async def page(self, directory: bytes, after: bytes) -> tuple[list[AttrBody], bool]:
        listing = await self._namenode.list_directory(directory, after, self._within)
        return listing.entries, listing.more

    async def walk(self, first: tuple[list[AttrBody], bool]) -> AsyncIterator[tuple[bytes, AttrBody]]:
        """The path of each entry below the root, and its attributes."""
        waiting = [b""]
        while waiting:
            directory = waiting.pop()
            entries, more = first if not directory else await self._page_of(directory, b"")
            while entries:
                await self._learn_layouts(directory, entries)
                for entry in entries:
                    path = directory + b"/" + name_of_body(entry).encode("utf-8", "surrogateescape")
                    yield path.lstrip(b"/"), entry
                    if entry.type == "directory":
                        waiting.append(path)
                last = name_of_body(entries[-1]).encode("utf-8", "surrogateescape")
                entries, more = await self._page_of(directory, last) if more else ([], False)

    async def _learn_layouts(self, directory: bytes, entries: list[AttrBody]) -> None:
        """With one request for all files of a page."""
        names = [name_of_body(entry).encode("utf-8", "surrogateescape") for entry in entries if entry.type == "file"]
        if names:
            files = [BatchPart(encode_path(self._root + directory + b"/" + name)) for name in names]
            with suppress(DfsError):  # one was removed meanwhile, or their paths are too long: each is asked for alone
                self._layouts.learn(await self._namenode.layouts(BatchBody(files), self._within))

    async def _page_of(self, directory: bytes, after: bytes) -> tuple[list[AttrBody], bool]:
        try:
            return await self.page(self._root + directory, after)
        except NotFound:  # removed meanwhile
            return [], False


def member_of(path: bytes, entry: AttrBody) -> tarfile.TarInfo | None:
    """What an archive says of an entry; None where that has no place in archives."""
    if entry.type not in _TYPES:
        return None
    about = tarfile.TarInfo(path.decode("utf-8", "surrogateescape"))
    about.type = _TYPES[entry.type]
    about.mode, about.uid, about.gid = int(entry.mode, 8), entry.uid, entry.gid
    about.mtime = entry.mtime_ns / 1e9
    about.linkname = decode_component(entry.target_bytes or "").decode("utf-8", "surrogateescape") or entry.target
    return about


async def _member(listing: _Listing, below: bytes, name: bytes, entry: AttrBody) -> Member | None:
    """The entry with its bytes, as they are now; None where it was removed meanwhile, or has no place in archives.
    `name`: in the archive."""
    about = member_of(name, entry)
    if about is None or entry.type != "file":
        return None if about is None else Member(tar_header(about))
    layout = await listing.layout(below, entry)
    if layout is None:
        return None
    about.size = layout.body.size
    return Member(tar_header(about), layout, 0, layout.body.size)


def tar_header(about: tarfile.TarInfo) -> bytes:
    return about.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
