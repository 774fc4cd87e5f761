"""MKCOL, DELETE, MOVE and COPY. Each is one transaction, except that a tree is copied member by member."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import CrossesProjects, DfsError, Exists, InvalidArgument, NameTooLong
from dfslib.gateway.node import Cluster
from dfslib.gateway.webdav import documents
from dfslib.gateway.webdav.properties import pages
from dfslib.gateway.webdav.request import INFINITY, MTIME_ACCEPTED, Refusal, Request, status_of
from dfslib.model import PATH_MAX, FileType
from dfslib.runtime.logs import event
from dfslib.wire import webdav as wire
from dfslib.wire.objects import Delete, Guard, Written, tree_name
from dfslib.wire.paths import encode_path

log = logging.getLogger("dfs.webdav")

_STAGING: Final = b".dfs-copy-"
_COPYING_MAX: Final = 32
"""Concurrent copies of one request. They share a commit."""
_FAILURES_MAX: Final = 100


async def mkcol(cluster: Cluster, request: Request) -> web.Response:
    if await request.document():
        raise Refusal(415, "a MKCOL must have no body")
    try:
        await cluster.namenode.call(request.caller, wire.MakeCollection(request.name, request.guard), Written)
    except Exists as error:
        raise Refusal(405, error.message) from None
    return web.Response(status=201)


async def delete(cluster: Cluster, request: Request) -> web.Response:
    await _require_whole(cluster, request)
    await cluster.namenode.call(request.caller, Delete(request.name, request.guard), Written)
    return web.Response(status=204)


async def move(cluster: Cluster, request: Request) -> web.Response:
    call = wire.Move(request.name, request.guard, tree_name(_destination(request)), _may_overwrite(request))
    await _require_whole(cluster, request)
    written = await cluster.namenode.call(request.caller, call, Written, is_long=True)
    return web.Response(status=201 if written.created else 204)


async def copy(cluster: Cluster, request: Request) -> web.Response:
    target, is_deep = _destination(request), request.depth("0", INFINITY) == INFINITY
    may_overwrite = _may_overwrite(request)
    has_members = await _is_collection(cluster, request, is_listed=is_deep) and is_deep
    staging = _STAGING + cluster.uploads.new_nonce().hex().encode() if has_members else b""
    call = wire.Copy(request.name, request.guard, tree_name(target), may_overwrite, staging, request.mtime_ns())
    try:
        written = await cluster.namenode.call(request.caller, call, Written, is_long=True)
    except CrossesProjects:  # a versioned bucket, which keeps the replaced files as versions
        if not staging:
            raise
        call = replace(call, staging=b"")
        written = await cluster.namenode.call(request.caller, call, Written, is_long=True)
    failures = []
    if has_members and (written.created or not call.staging):
        failures = await _TreeCopy(cluster, request, target, target).run()
    elif has_members:
        failures = await _replace_tree(cluster, request, target, (*target[:-1], staging))
    if failures:
        text = documents.MULTISTATUS_START + "".join(failures) + documents.MULTISTATUS_END
        return web.Response(status=207, headers=documents.HEADERS, body=text.encode())
    is_time_set = written.mtime_ns == call.mtime_ns
    return web.Response(status=201 if written.created else 204, headers=MTIME_ACCEPTED if is_time_set else None)


async def _replace_tree(
    cluster: Cluster, request: Request, target: Sequence[bytes], staged: Sequence[bytes]
) -> list[str]:
    """Fill the directory `staged`, and move it over `target` only if no member has failed. Return the failures."""
    is_moved, tokens = False, request.guard.tokens
    try:
        if not (failures := await _TreeCopy(cluster, request, staged, target).run()):
            call = wire.Move(
                tree_name(staged), Guard(clauses=request.guard.clauses, tokens=tokens), tree_name(target), True
            )
            await cluster.namenode.call(request.caller, call, Written)
            is_moved = True
        return failures
    finally:
        if not is_moved:
            discard = Delete(tree_name(staged), Guard(tokens=tokens))
            try:
                await cluster.namenode.call(request.caller, discard, Written)
            except DfsError as error:  # the client gets the error of the copy
                log.warning(event("cannot remove an unfinished copy", path=encode_path(discard.name.key), reason=error))


class _TreeCopy:
    """Copies the members of a collection into `target`, and reports failures under the path `destination`.

    It holds one page of names for each level that it has descended.
    """

    def __init__(
        self, cluster: Cluster, request: Request, target: Sequence[bytes], destination: Sequence[bytes]
    ) -> None:
        self._cluster = cluster
        self._request = request
        self._target = target
        self._destination = destination
        self._guard = Guard(tokens=request.guard.tokens)
        self._failures: list[str] = []

    async def run(self) -> list[str]:
        """Return the `response` elements of the members that failed. Raises errors that would hit all others too."""
        levels = [self._level(())]
        while levels and len(self._failures) < _FAILURES_MAX:
            if (directory := await anext(levels[-1], None)) is None:
                levels.pop()
            else:
                levels.append(self._level(directory))
        for level in levels:
            await level.aclose()
        return self._failures + [self._failure((), 424, is_dir=True)] * bool(levels)

    async def _level(self, path: tuple[bytes, ...]) -> AsyncGenerator[tuple[bytes, ...], None]:
        """Copy a directory's own members, and yield the paths of the new subdirectories."""
        listing = wire.Describe(tree_name((*self._request.names, *path)), after=b"")
        try:
            async for page in pages(self._cluster, self._request.caller, listing):
                for at in range(0, len(page.members), _COPYING_MAX):
                    batch = page.members[at : at + _COPYING_MAX]
                    copies = (self._copy((*path, one.name)) for one in batch)
                    for one, error in zip(batch, await asyncio.gather(*copies, return_exceptions=True), strict=True):
                        if error is not None:
                            self._failed((*path, one.name), error, is_dir=one.type is FileType.DIRECTORY)
                        elif one.type is FileType.DIRECTORY:
                            yield (*path, one.name)
                    if len(self._failures) >= _FAILURES_MAX:
                        return
        except DfsError as failure:
            self._failed(path, failure, is_dir=True)

    async def _copy(self, path: Sequence[bytes]) -> None:
        source, target = tree_name((*self._request.names, *path)), tree_name((*self._target, *path))
        if len(target.key) >= PATH_MAX:
            raise NameTooLong
        call = wire.Copy(source, self._guard, target, False)
        await self._cluster.namenode.call(self._request.caller, call, Written, is_long=True)

    def _failed(self, path: Sequence[bytes], error: BaseException, *, is_dir: bool) -> None:
        if not isinstance(error, DfsError) or status_of(error) in (401, 429, 500, 503, 507):
            raise error
        self._failures.append(self._failure(path, status_of(error), is_dir=is_dir))

    def _failure(self, path: Sequence[bytes], code: int, *, is_dir: bool) -> str:
        return documents.failure((*self._destination, *path), code, is_dir=is_dir)


async def _is_collection(cluster: Cluster, request: Request, *, is_listed: bool = False) -> bool:
    """With `is_listed`, also raise the errors of listing it."""
    call = wire.Describe(request.name, after=b"" if is_listed else None)
    return (await cluster.namenode.call(request.caller, call, wire.Described)).resource.type is FileType.DIRECTORY


async def _require_whole(cluster: Cluster, request: Request) -> None:
    """Refuse a request for only a part of a collection. The depth of a file is ignored (RFC 4918, 10.2)."""
    if request.depth("0", "1", INFINITY) != INFINITY and await _is_collection(cluster, request):
        request.depth(INFINITY)


def _destination(request: Request) -> list[bytes]:
    if not (url := request.headers.get("Destination")):
        raise InvalidArgument(f"a {request.http.method} needs a Destination header")
    if "?" in url or "\t" in url:  # parsing would drop a part of the name
        raise InvalidArgument("the Destination must have no query or tab: percent-encode the name")
    if (names := request.local_path(url)) is None:
        raise Refusal(502, "the Destination is on another server. A proxy must pass on the Host header")
    return names


def _may_overwrite(request: Request) -> bool:
    if (value := request.headers.get("Overwrite", "T").strip().upper()) not in ("T", "F"):
        raise InvalidArgument("Overwrite must be T or F")
    return value == "T"
