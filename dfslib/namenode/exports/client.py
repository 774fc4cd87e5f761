"""The namenode's client for exporters, used on behalf of clients that access exported files by path."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from typing import Final, NamedTuple, TypeVar

import aiohttp
import msgspec
from yarl import URL

from dfslib.errors import DfsError, ExporterAway, InvalidArgument, Stale
from dfslib.model import Attr, Entry, InodeId
from dfslib.namenode.access.aliases import with_rights
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.exporters import Exporter, Exporters
from dfslib.namenode.exports.shares import TUNNEL_WAIT_S, TunnelShares
from dfslib.namenode.operations.by_path.exported import ExportPath, ExportUpload
from dfslib.namenode.operations.principal import Principal
from dfslib.transfer.peer_session import PeerSession, read_limited, why_no_answer
from dfslib.tree.exports import find_export
from dfslib.tree.operations.operation import Done
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import exports as wire
from dfslib.wire import routes
from dfslib.wire.messages import decode_error
from dfslib.wire.paths import encode_name
from dfslib.wire.undecodable import UNDECODABLE

T = TypeVar("T", bound=msgspec.Struct)

_TIMEOUT: Final = aiohttp.ClientTimeout(total=10, sock_connect=2)
"""Allows for a disk that has to spin up."""
READING: Final = aiohttp.ClientTimeout(connect=TUNNEL_WAIT_S, sock_connect=2, sock_read=60)
"""For file transfers. `connect` covers the wait for a free tunnel to a relayed exporter."""


class Route(NamedTuple):
    """The HTTP session and URL by which the namenode reaches an exporter.

    With `is_tunnel`, the exporter opens the connections. Otherwise `url` is an address that the exporter chose.
    """

    session: PeerSession
    url: str
    is_tunnel: bool


class ExportedFiles:
    """Forwards requests for exported files to their exporters, and issues the URLs by which clients read these files.

    Implements `ExportClient`.
    """

    def __init__(
        self,
        engine: MetadataEngine,
        session: PeerSession,
        tunnels: PeerSession,
        exporters: Exporters,
        trust: Trust,
        monotonic: Callable[[], float],
    ) -> None:
        """Set up the client. `session` is for exporters that are reached directly, and `tunnels` for relayed ones."""
        self._engine = engine
        self._session = session
        self._tunnels = tunnels
        self._shares = TunnelShares()
        self._exporters = exporters
        self._trust = trust
        self._monotonic = monotonic

    def place(self, directory: InodeId, names: Sequence[bytes] = ()) -> ExportPath | None:
        """Return the path `names` inside the export at `directory`, or None if the directory is not an export."""
        found = self._engine.read(lambda txn: find_export(txn, directory))
        return None if found is None else ExportPath(directory, names, found.exporter)

    async def attr(self, place: ExportPath, who: Principal, *, follow: bool) -> Attr:
        """Stat an exported path. Raises the exporter's error, or ExporterAway."""
        return (await self._ask(place, wire.Stat(place.path, follow), who, wire.Found)).attr

    async def xattrs(self, place: ExportPath, who: Principal) -> dict[bytes, bytes]:
        return (await self._ask(place, wire.GetXattrs(place.path, follow=True), who, wire.Xattrs)).values

    async def entries(
        self, place: ExportPath, who: Principal, after: bytes = b"", limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Yield pages with up to `limit` entries in total, following the name `after`."""
        more = True
        while more and limit != 0:
            size = wire.ENTRIES_MAX if limit is None else min(wire.ENTRIES_MAX, limit)
            page = await self._ask(place, wire.ReadDirectory(place.path, after, size), who, wire.Entries)
            wire.require_listing(page.entries, after)
            if page.entries:
                yield page.entries
                after = page.entries[-1].name
            more = page.more and bool(page.entries)
            limit = None if limit is None else limit - len(page.entries)

    def connection(self, directory: InodeId, who: Principal, generation: int = 0) -> str:
        """Return the signed URL of the export's WebSocket for a mount. A bare path refers to the namenode.

        `generation` is that of its volume. Raises InvalidArgument if the directory is not an export, or ExporterAway.
        """
        place = self.place(directory)
        if place is None:
            raise InvalidArgument("the directory is not an export")
        exporter = self._require(place)
        user = _user(who, generation)
        return exporter.public_url + self._trust.export(place.exporter, directory, user, writes=who.may_write)

    def location(self, place: ExportPath, who: Principal) -> str:
        """Return a signed URL for reading an exported file. A URL without a host refers to the namenode."""
        exporter = self._require(place)
        return exporter.public_url + self._trust.exported(place.exporter, place.export, place.path, _user(who))

    def archive(self, place: ExportPath, who: Principal) -> str:
        """Return a signed URL for an exported directory's tar archive. A URL without a host refers to the namenode."""
        below = place._replace(names=[*(name for name in place.names if name), b""] if place.names else [])
        return f"{self.location(below, who)}&{routes.ARCHIVE}=tar"

    @asynccontextmanager
    async def content(
        self, place: ExportPath, who: Principal, client: str, etag: str
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream the content of the file version `etag`, counting the connection against `client`.

        Raises ConditionFailed if the version differs. ExporterAway and Stale may also be raised while reading.
        """
        route = self.route(place)
        address = self._trust.exported(place.exporter, place.export, place.path, who.numbers)
        async with self.reserve(route, client):
            with exporter_errors():
                url = URL(route.url + address, encoded=True)
                response = await route.session.get(url, headers={"If-Match": etag}, timeout=READING)
            async with response:
                if response.status != 200:
                    with exporter_errors():
                        raise decode_error(await read_limited(response, wire.FRAME_MAX), response.status)
                yield _pieces(response)

    async def change(self, place: ExportPath, operation: wire.Change, who: Principal, retry_key: str) -> Attr | None:
        """Apply a change and return the resulting attributes, if any.

        Raises the exporter's error, such as ReadOnly, or ExporterAway.
        """
        done = await self._answer(place, operation, who, retry_key)
        return done.attr if isinstance(done, wire.Found) else None

    async def put(self, place: ExportPath, upload: ExportUpload, who: Principal, retry_key: str) -> Done:
        """Stream a file's content to its exporter, or append to the file."""
        headers = upload.conditions.change_headers()
        if upload.size is not None:
            headers["Content-Length"] = str(upload.size)
        async with self.reserve(self.route(place), upload.payer):
            route, address = self.route(place), routes.exported(place.export, place.path, who.numbers)
            query = _upload_query(upload, retry_key)
            url = URL(f"{route.url}{address}{'&' if '?' in address else '?'}{query}", encoded=True)
            with exporter_errors():
                async with route.session.put(url, data=upload.body, headers=headers, timeout=READING) as response:
                    data = await read_limited(response, wire.FRAME_MAX)
        if response.status not in (200, 201):
            raise decode_error(data, response.status)
        return Done(_expected(wire.Found, _decoded(data)).attr, created=response.status == 201)

    def route(self, place: ExportPath) -> Route:
        """Return the route to the exporter of `place`. Raises ExporterAway."""
        exporter = self._require(place)
        return Route(self._tunnels if exporter.relayed else self._session, exporter.url, bool(exporter.relayed))

    def reserve(self, route: Route, client: str) -> AbstractAsyncContextManager[None]:
        """Reserve a tunnel, if the route needs one, around any request that a client can keep open.

        Raises ExporterAway if the client stays at its limit for too long.
        """
        return self._shares.tunnel(route.url, client) if route.is_tunnel else nullcontext()

    def _require(self, place: ExportPath) -> Exporter:
        return self._exporters.require(place.exporter, self._monotonic())

    async def _ask(self, place: ExportPath, operation: wire.Operation, who: Principal, kind: type[T]) -> T:
        return _expected(kind, await self._answer(place, operation, who))

    async def _answer(
        self, place: ExportPath, operation: wire.Operation, who: Principal, request: str = ""
    ) -> wire.Result:
        method = "POST" if isinstance(operation, wire.Change) else "GET"
        address = routes.export(place.export, who.numbers, wire.encode(operation), request)
        route = self.route(place)
        with exporter_errors():
            async with route.session.request(
                method, URL(route.url + address, encoded=True), timeout=_TIMEOUT
            ) as response:
                data = await read_limited(response, wire.FRAME_MAX)
        if response.status != 200:
            raise decode_error(data, response.status)
        return _decoded(data)


def _upload_query(upload: ExportUpload, retry_key: str) -> str:
    """Encode the options of an upload, which export/uploads.py defines."""
    change = upload.change
    values = {"mode": change.mode, "uid": change.uid, "gid": change.gid, "mtime_ns": change.mtime_ns}
    query = [f"{name}={value}" for name, value in values.items() if value is not None]
    if upload.append:
        query.append("append=true")
    if retry_key:
        query.append(f"{routes.REQUEST}={encode_name(retry_key.encode())}")
    return "&".join(query)


def _decoded(data: bytes) -> wire.Result:
    """Decode an exporter's response. Raises ExporterAway if it is malformed."""
    try:
        found: wire.Result = wire.decode_result(data)
    except UNDECODABLE as error:
        raise ExporterAway(f"the exporter sent an invalid response: {error}") from error
    return found


def _expected(kind: type[T], found: wire.Result) -> T:
    """Return the result if it has the expected type, or raise ExporterAway."""
    if not isinstance(found, kind):
        raise ExporterAway("the exporter sent a response of the wrong type")
    return found


@contextmanager
def exporter_errors() -> Iterator[None]:
    """Convert connection errors and timeouts in the body to ExporterAway."""
    try:
        yield
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        if isinstance(error.__cause__, DfsError):  # raised by the request body being forwarded
            raise error.__cause__ from None
        raise ExporterAway(f"the machine that exports these files does not respond: {why_no_answer(error)}") from error


async def _pieces(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    with exporter_errors():
        try:
            async for piece in response.content.iter_any():
                yield piece
        except aiohttp.ClientPayloadError as error:  # the exporter aborts a response that would mix two versions
            raise Stale("the file changed during the read, or its exporter went offline: try again") from error


def _user(who: Principal, generation: int = 0) -> bytes:
    return routes.with_reader(who.numbers, routes.with_generation(with_rights(who), generation))
