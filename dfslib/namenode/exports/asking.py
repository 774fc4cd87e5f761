"""The files of exports, asked for where they are, on behalf of whoever uses the tree by paths."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from typing import Final, NamedTuple, TypeVar

import aiohttp
import msgspec
from yarl import URL

from dfslib.errors import DfsError, ExporterAway, InvalidArgument, Stale
from dfslib.model import Attr, Entry, InodeId, NodeId
from dfslib.namenode.exports.exporters import Exporter, Exporters
from dfslib.namenode.exports.shares import TURN_S, Shares
from dfslib.namenode.membership.trust import Trust
from dfslib.namenode.metadata.engine import MetadataEngine
from dfslib.namenode.namespace.exports import find_export
from dfslib.namenode.operations.operation import Done
from dfslib.namenode.operations.principal import Principal
from dfslib.transfer.peer_session import PeerSession, read_limited, why_no_answer
from dfslib.wire import exports as wire
from dfslib.wire import routes
from dfslib.wire.messages import decode_error
from dfslib.wire.undecodable import UNDECODABLE

T = TypeVar("T", bound=msgspec.Struct)

_TIMEOUT: Final = aiohttp.ClientTimeout(total=10, sock_connect=2)
"""A disk that has to spin up takes some seconds."""
READING: Final = aiohttp.ClientTimeout(connect=TURN_S, sock_connect=2, sock_read=60)
"""`connect`: until a line is free, where it is relayed."""


class Elsewhere(NamedTuple):
    """A place in an export. `names` lead there from the export's directory; the last one is b"" where only a directory
    may be there. `exporter`: who has it."""

    export: InodeId
    names: Sequence[bytes]
    exporter: NodeId

    @property
    def path(self) -> bytes:
        return b"/".join(self.names)


class Way(NamedTuple):
    """How the namenode asks an exporter. `is_line`: the exporter makes the connections; else `url` is any address that
    it has named."""

    session: PeerSession
    url: str
    is_line: bool


class ExportedFiles:
    def __init__(
        self,
        engine: MetadataEngine,
        session: PeerSession,
        lines: PeerSession,
        exporters: Exporters,
        trust: Trust,
        monotonic: Callable[[], float],
    ) -> None:
        """`lines`: the session for exporters that are relayed."""
        self._engine = engine
        self._session = session
        self._lines = lines
        self._shares = Shares()
        self._exporters = exporters
        self._trust = trust
        self._monotonic = monotonic

    def place(self, directory: InodeId, names: Sequence[bytes] = ()) -> Elsewhere | None:
        """What these names lead to from a directory, where that is an export."""
        found = self._engine.read(lambda txn: find_export(txn, directory))
        return None if found is None else Elsewhere(directory, names, found.exporter)

    async def attr(self, place: Elsewhere, who: Principal, *, follow: bool) -> Attr:
        """Raises what the exporter answers, and ExporterAway."""
        return (await self._ask(place, wire.Stat(place.path, follow), who, wire.Found)).attr

    async def xattrs(self, place: Elsewhere, who: Principal) -> dict[bytes, bytes]:
        return (await self._ask(place, wire.GetXattrs(place.path, follow=True), who, wire.Xattrs)).values

    async def entries(
        self, place: Elsewhere, who: Principal, after: bytes = b"", limit: int | None = None
    ) -> AsyncIterator[list[Entry]]:
        """Up to `limit` entries behind the name `after`, page by page."""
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

    def connection(self, directory: InodeId, who: Principal) -> str:
        """Where a mount asks for all that is in an export, with the pass for it; a path alone is the namenode's. Raises
        InvalidArgument where the directory is none, ExporterAway."""
        place = self.place(directory)
        if place is None:
            raise InvalidArgument("the directory is no export")
        exporter = self._require(place)
        return exporter.public_url + self._trust.export(place.exporter, directory, who.numbers, writes=who.may_write)

    def location(self, place: Elsewhere, who: Principal) -> str:
        """Where a client can read the file, with the pass for it; a path alone is the namenode's."""
        exporter = self._require(place)
        return exporter.public_url + self._trust.exported(place.exporter, place.export, place.path, who.numbers)

    def archive(self, place: Elsewhere, who: Principal) -> str:
        """As `location`, of a directory with all that is in it."""
        below = place._replace(names=[*(name for name in place.names if name), b""] if place.names else [])
        return f"{self.location(below, who)}&{routes.ARCHIVE}=tar"

    @asynccontextmanager
    async def content(
        self, place: Elsewhere, who: Principal, client: str, etag: str
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """All bytes of a file of this version. `client`: as for `turn`. Raises ConditionFailed where it has another
        one; ExporterAway and Stale, also while they are read."""
        way = self.way(place)
        address = self._trust.exported(place.exporter, place.export, place.path, who.numbers)
        async with self.turn(way, client):
            with answering():
                url = URL(way.url + address, encoded=True)
                response = await way.session.get(url, headers={"If-Match": etag}, timeout=READING)
            async with response:
                if response.status != 200:
                    with answering():
                        raise decode_error(await read_limited(response, wire.FRAME_MAX), response.status)
                yield _pieces(response)

    async def change(self, place: Elsewhere, asked: wire.Change, who: Principal, request: str) -> Attr | None:
        """What it comes to there. `request`: its name, by which it is done once. Raises ReadOnly, too."""
        done = await self._answer(place, asked, who, request)
        return done.attr if isinstance(done, wire.Found) else None

    async def put(
        self, place: Elsewhere, who: Principal, body: AsyncIterator[bytes], headers: Mapping[str, str], query: str
    ) -> Done:
        """Have a file made of these bytes, or have them at its end. `query`: see export/uploads.py."""
        way, address = self.way(place), routes.exported(place.export, place.path, who.numbers)
        url = URL(f"{way.url}{address}{'&' if '?' in address else '?'}{query}", encoded=True)
        with answering():
            async with way.session.put(url, data=body, headers=headers, timeout=READING) as response:
                data = await read_limited(response, wire.FRAME_MAX)
        if response.status not in (200, 201):
            raise decode_error(data, response.status)
        return Done(_expected(wire.Found, _decoded(data)).attr, created=response.status == 201)

    def way(self, place: Elsewhere) -> Way:
        """Raises ExporterAway."""
        exporter = self._require(place)
        return Way(self._lines if exporter.relayed else self._session, exporter.url, bool(exporter.relayed))

    def turn(self, way: Way, client: str) -> AbstractAsyncContextManager[None]:
        """Around whatever a client can keep a connection for. Raises ExporterAway where it is a line, and he has his
        share of these for too long."""
        return self._shares.line(way.url, client) if way.is_line else nullcontext()

    def _require(self, place: Elsewhere) -> Exporter:
        return self._exporters.require(place.exporter, self._monotonic())

    async def _ask(self, place: Elsewhere, asked: wire.Operation, who: Principal, kind: type[T]) -> T:
        return _expected(kind, await self._answer(place, asked, who))

    async def _answer(self, place: Elsewhere, asked: wire.Operation, who: Principal, request: str = "") -> wire.Result:
        method = "POST" if isinstance(asked, wire.Change) else "GET"
        address = routes.export(place.export, who.numbers, wire.encode(asked), request)
        way = self.way(place)
        with answering():
            async with way.session.request(method, URL(way.url + address, encoded=True), timeout=_TIMEOUT) as response:
                data = await read_limited(response, wire.FRAME_MAX)
        if response.status != 200:
            raise decode_error(data, response.status)
        return _decoded(data)


def _decoded(data: bytes) -> wire.Result:
    """Raises ExporterAway where it is none."""
    try:
        found: wire.Result = wire.decode_result(data)
    except UNDECODABLE as error:
        raise ExporterAway(f"what answers in the place of the exporter is none: {error}") from error
    return found


def _expected(kind: type[T], found: wire.Result) -> T:
    """Raises ExporterAway where it is something else."""
    if not isinstance(found, kind):
        raise ExporterAway("the exporter answers something else than it was asked")
    return found


@contextmanager
def answering() -> Iterator[None]:
    """Raises ExporterAway where the answer that is waited for inside does not come."""
    try:
        yield
    except (aiohttp.ClientError, TimeoutError, OSError) as error:
        if isinstance(error.__cause__, DfsError):  # of a body that was to be sent there
            raise error.__cause__ from None
        raise ExporterAway(f"the machine that has these files does not answer: {why_no_answer(error)}") from error


async def _pieces(response: aiohttp.ClientResponse) -> AsyncIterator[bytes]:
    with answering():
        try:
            async for piece in response.content.iter_any():
                yield piece
        except aiohttp.ClientPayloadError as error:  # so the exporter ends an answer that would have two contents
            raise Stale("the file was changed while it was read, or its machine has gone") from error
