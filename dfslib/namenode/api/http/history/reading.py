"""`GET /history`: the versions of a path, the deleted entries below it, and the differences between two snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument, NotADirectory
from dfslib.model import FileType
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.history.listing import Listing
from dfslib.namenode.api.http.history.versions import Reap, Versions, settle
from dfslib.namenode.history.snapshots.differences import Comparison, Difference, replacement
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.security.modes import LIST, require
from dfslib.transfer.answers import answer_json
from dfslib.tree.operations.targets import naming
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text, type_name
from dfslib.wire.messages import encode_part
from dfslib.wire.params import Params
from dfslib.wire.snapshots import DifferenceBody, VersionsBody

_DELETED_MAX: Final = 10_000


class HistoryReadRoutes:
    def __init__(self, engine: MetadataEngine, paths: Paths, reap: Reap) -> None:
        self._reap = reap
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
            if op != "diff" and params.values.keys() & {"from", "to"}:
                raise InvalidArgument("the parameters 'from' and 'to' need op=diff")
            if op != "deleted" and params.values.keys() & {"limit", "after"}:
                raise InvalidArgument("the parameters 'limit' and 'after' need op=deleted")
            versions = Versions(self._engine, path)
            if op == "diff":
                return await _stream(request, self._differences(path, versions, params))
            await settle(self._engine, versions.names, self._reap)
            listing = Listing(self._engine, path, versions)
            return answer_json(await (_deleted(listing, params) if op == "deleted" else listing.history()))

    async def _differences(
        self, path: ClientPath, versions: Versions, params: Params
    ) -> AsyncIterator[list[Difference]]:
        first = versions.snapshot(params.required("from"))
        second = None if params.raw("to") is None else versions.snapshot(params.required("to"))
        old, new = versions.get(first), None if second is None else versions.get(second)
        after = versions.live if new is None else new.attr
        for attr in filter(None, (old.attr, after)):
            if not attr.is_dir:
                raise NotADirectory
            require(path.who.user, attr, LIST)
        if after is None:
            yield replacement(b"", FileType.DIRECTORY, None)
            return
        new_ino = after.ino if new is None else new.ino
        if second is not None and second.generation < first.generation:
            comparison = Comparison(new_ino, second, first, path.who.user, is_reversed=True, new_top=old.ino)
        else:
            comparison = Comparison(old.ino, first, second, path.who.user, new_top=new_ino)
        while not comparison.is_done:
            yield self._engine.read(comparison.step)
            await asyncio.sleep(0)


async def _deleted(listing: Listing, params: Params) -> VersionsBody:
    after, limit = params.raw("after"), params.number("limit", 1, _DELETED_MAX) or _DELETED_MAX
    found, last = await listing.deleted(tuple(unquote_to_bytes(after).split(b"/")) if after else (), limit)
    return VersionsBody(found, last is not None, None if last is None else quote_from_bytes(b"/".join(last)))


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
