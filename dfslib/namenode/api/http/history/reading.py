"""`GET /history`: the versions of a path, the deleted entries below it, and the differences between two snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final

from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument, NotADirectory, NotFound
from dfslib.model import Attr, FileType
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.history.versions import Version, Versions
from dfslib.namenode.history.snapshots.differences import Comparison, DeletionSearch, Difference, replacement
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.security.modes import LIST, require
from dfslib.transfer.answers import answer_json
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import attr_body, exact_text, type_name
from dfslib.wire.messages import encode_part
from dfslib.wire.params import Params
from dfslib.wire.snapshots import DifferenceBody, VersionBody, VersionsBody

_DELETED_MAX: Final = 10_000


class HistoryReadRoutes:
    def __init__(self, engine: MetadataEngine, paths: Paths) -> None:
        self._engine = engine
        self._paths = paths

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.HISTORY + r"{path:(?:/[\s\S]*)?}", self.get, allow_head=False)]

    async def get(self, request: web.Request) -> web.StreamResponse:
        op = request.query.get("op", "versions")
        path, query = await open_path(self._paths, request, is_deep=op == "deleted" or "from" in request.query)
        with naming(path.target.text):
            if op not in ("versions", "deleted", "diff"):
                raise InvalidArgument(f"unknown op {op!r}; known: deleted, diff, versions")
            params = Params(query, allowed("GET", routes.HISTORY))
            if op != "diff" and params.values.keys() - {"op"}:
                raise InvalidArgument("the parameters 'from' and 'to' need op=diff")
            versions = Versions(self._engine, path)
            if op == "diff":
                return await _stream(request, self._differences(path, versions, params))
            return answer_json(await (self._deleted(path, versions) if op == "deleted" else _distinct(path, versions)))

    async def _deleted(self, path: ClientPath, versions: Versions) -> VersionsBody:
        if versions.live is None:
            raise NotFound
        if not versions.live.is_dir:
            raise NotADirectory
        require(path.who.user, versions.live, LIST)
        tops = {one.snapshot: one.ino for one in await versions.all() if one.attr.is_dir}
        search = DeletionSearch(versions.live.ino, tops, path.who.user)
        newest: dict[bytes, Snapshot] = {}
        is_cut = False
        while not search.is_done:
            for relative, snapshot in self._engine.read(search.step):
                if (known := newest.get(relative)) is None and len(newest) == _DELETED_MAX:
                    is_cut = True
                elif known is None or known.generation < snapshot.generation:
                    newest[relative] = snapshot
            await asyncio.sleep(0)
        found: list[VersionBody] = []
        for relative, snapshot in sorted(newest.items()):
            if (version := versions.find_permitted(snapshot, relative.split(b"/"))) is not None:
                found.append(_body(path.target.raw.rstrip(b"/") + b"/" + relative, version))
            await asyncio.sleep(0)
        return VersionsBody(found, is_cut)

    async def _differences(
        self, path: ClientPath, versions: Versions, params: Params
    ) -> AsyncIterator[list[Difference]]:
        old = versions.get(versions.snapshot(params.required("from")))
        new = None if params.raw("to") is None else versions.get(versions.snapshot(params.required("to")))
        after = versions.live if new is None else new.attr
        for attr in filter(None, (old.attr, after)):
            if not attr.is_dir:
                raise NotADirectory
            require(path.who.user, attr, LIST)
        if after is None or old.ino != (after.ino if new is None else new.ino):
            yield replacement(b"", FileType.DIRECTORY, after.type if after else None)
            return
        is_reversed = new is not None and new.snapshot.generation < old.snapshot.generation
        first, second = (new, old) if new is not None and is_reversed else (old, new)
        comparison = Comparison(old.ino, first.snapshot, second and second.snapshot, path.who.user, is_reversed)
        while not comparison.is_done:
            yield self._engine.read(comparison.step)
            await asyncio.sleep(0)


async def _distinct(path: ClientPath, versions: Versions) -> VersionsBody:
    """Return the live entry and its older versions, each from the newest snapshot that has it."""
    raw, found, last = path.target.raw, [], None
    if (live := versions.live) is not None:
        text, encoded = exact_text(raw)
        found.append(
            VersionBody(path=text, path_bytes=encoded, snapshot=None, snapshot_ns=None, attr=attr_body(live, path=raw))
        )
        last = _identity(live.ino, live)
    for version in reversed(await versions.all()):
        if (identity := _identity(version.ino, version.attr)) != last:
            found.append(_body(raw, version))
        last = identity
    if not found:
        raise NotFound("the path does not exist, and no snapshot has it")
    return VersionsBody(found)


def _identity(ino: int, attr: Attr) -> tuple[object, ...]:
    """Return what distinguishes one version from another. Renames and new links make none."""
    return ino, attr.version, attr.mtime_ns, attr.mode, attr.uid, attr.gid, attr.acl


def _body(path: bytes, version: Version) -> VersionBody:
    text, encoded = exact_text(path)
    snapshot, attr = version.snapshot, attr_body(version.attr, path=version.place.target.raw)
    return VersionBody(
        path=text, path_bytes=encoded, snapshot=version.label.decode(), snapshot_ns=snapshot.created_ns, attr=attr
    )


async def _stream(request: web.Request, steps: AsyncIterator[list[Difference]]) -> web.StreamResponse:
    """Send a `DifferencesBody` as it is found. A step that finds nothing sends a space, to keep the client waiting."""
    first: list[Difference] = await anext(steps, [])  # an error here can still become an error response
    response = web.StreamResponse(headers={"Content-Type": "application/json"})
    await response.prepare(request)
    await response.write(b'{"differences":[' + _encode(first))
    comma = b"," if first else b""
    try:
        async for found in steps:
            await response.write(comma + _encode(found) if found else b" ")
            comma = b"," if found else comma
    except DfsError as error:
        raise ConnectionAbortedError(f"the differences were cut off: {error}") from error
    await response.write_eof(b"]}\n")
    return response


def _encode(found: Iterable[Difference]) -> bytes:
    def body(one: Difference) -> DifferenceBody:
        text, encoded = exact_text(one.path)
        return DifferenceBody(change=one.change, path=text, path_bytes=encoded, type=type_name(one.type))

    return b",".join(encode_part(body(one)) for one in found)
