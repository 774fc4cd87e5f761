"""`GET /history`: the versions of a path, the deleted entries below it, and the differences between two snapshots."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from itertools import count
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from aiohttp import web

from dfslib.errors import DfsError, InvalidArgument, NotADirectory
from dfslib.model import FileType
from dfslib.namenode.api.http.files.parsing import open_path
from dfslib.namenode.api.http.history.listing import Listing, Search
from dfslib.namenode.api.http.history.versions import Reap, Versions, settle
from dfslib.namenode.history.snapshots.differences import Comparison, Difference, replacement
from dfslib.namenode.operations.by_path.paths import ClientPath, Paths
from dfslib.namenode.operations.principal import Principal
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
_RESUME_S: Final = 60.0
_SEARCHES_MAX: Final = 16
"""Long searches are remembered for this long, and up to this many. Others start again after the last listed path."""


class _Suspended(NamedTuple):
    """A long search for deleted entries, and the only request that may continue it."""

    search: Search
    request: tuple[Principal, bytes]
    until_s: float


class HistoryReadRoutes:
    def __init__(self, engine: MetadataEngine, paths: Paths, reap: Reap, monotonic_s: Callable[[], float]) -> None:
        self._reap = reap
        self._engine = engine
        self._paths = paths
        self._monotonic_s = monotonic_s
        self._numbers = count(1)
        self._suspended: dict[str, _Suspended] = {}
        """By the `after` that was sent to the client: the last listed path, two slashes and a number."""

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
            return answer_json(await (self._deleted(listing, path, params) if op == "deleted" else listing.history()))

    async def _deleted(self, listing: Listing, path: ClientPath, params: Params) -> VersionsBody:
        after, limit = params.raw("after") or b"", params.number("limit", 1, _DELETED_MAX) or _DELETED_MAX
        now_s, request = self._monotonic_s(), (path.who, path.target.raw)
        self._suspended = {key: one for key, one in self._suspended.items() if one.until_s > now_s}
        known, search = self._suspended.get(key := after.decode("latin-1")), None
        if known is not None and known.request == request:
            search = self._suspended.pop(key).search
        last = after.partition(b"//")[0]
        page = await listing.deleted(tuple(unquote_to_bytes(last).split(b"/")) if last else (), limit, search)
        if page.last is None:
            return VersionsBody(page.entries, missing=page.missing)
        following = quote_from_bytes(b"/".join(page.last))
        if page.search is not None:
            following += f"//{next(self._numbers)}"
            self._suspended[following] = _Suspended(page.search, request, self._monotonic_s() + _RESUME_S)
            if len(self._suspended) > _SEARCHES_MAX:
                del self._suspended[next(iter(self._suspended))]
        return VersionsBody(page.entries, True, following, page.missing)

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
