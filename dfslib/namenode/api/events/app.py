"""`GET /events`: a stream of the changes below a path.

Watchers have no queues. Each connection reads the event store from its own position, as fast as its client receives.
One that falls behind the stored events gets a reset.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from dfslib.errors import AccessDenied, NoToken, Unavailable
from dfslib.namenode.access.admission import reauthenticate
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.api.events.deriving import Event, Kind
from dfslib.namenode.api.events.event_store import EventCursor
from dfslib.namenode.api.events.feed import Feed
from dfslib.namenode.api.events.positions import Position, parse_position, position_of
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import routes
from dfslib.wire.api import allowed
from dfslib.wire.attributes import exact_text, format_time
from dfslib.wire.events import (
    CONTENT_TYPE,
    LAST_ID,
    MESSAGE_MAX,
    POSITION,
    RESET,
    EventBody,
    PositionBody,
    format_message,
)
from dfslib.wire.params import Params
from dfslib.wire.paths import is_at_or_below

WATCHERS_MAX: Final = 1000
"""The most concurrent connections. Each change wakes all of them."""
_QUIET_S: Final = 10.0
"""The keep-alive interval. Proxies close connections that are idle for a minute or less."""
_STALLED_S: Final = 60.0
"""A client that reads nothing for this long is disconnected. It may resume from its position."""
_OPENS_S: Final = 1.0
"""How often a waiting connection checks whether the metadata is open."""
_PAGE: Final = 200
"""Events read at once: a few milliseconds."""
_RETRY: Final = b"retry: 1000\n\n"
"""A browser's reconnect delay, in milliseconds. A namenode restarts in about a second."""


class EventRoutes:
    def __init__(self, feed: Feed, engine: MetadataEngine, cluster: Cluster, clients: Clients) -> None:
        self._clients = clients
        self._feed = feed
        self._engine = engine
        self._cluster = cluster

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.EVENTS, self.events)]

    async def events(self, request: web.Request) -> web.StreamResponse:
        params = Params(request.rel_url.raw_query_string, allowed("GET", routes.EVENTS))
        prefix = b"".join(b"/" + name for name in params.directory("path"))

        def bounds() -> bytes:
            """Return the directory that the caller's token is scoped to. Raises NoToken or AccessDenied."""
            caller = reauthenticate(self._clients, request)
            if caller.user is not None:
                raise AccessDenied("events reveal all files regardless of permissions: use a token without a user")
            within = caller.within
            if within and not is_at_or_below(prefix, within):
                raise AccessDenied("the watched path is outside the token's directory")
            return within

        if self._cluster.state is State.OPEN:
            bounds()
        asked = request.headers.get(LAST_ID) or (params.raw("after") or b"").decode("utf-8", "replace")
        after = parse_position(asked) if asked else None
        answer = web.StreamResponse(
            headers={"Content-Type": CONTENT_TYPE, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        )
        if request.method == "HEAD":
            return answer
        with self._feed.watching() as count:
            if count > WATCHERS_MAX:
                raise Unavailable(f"the limit of {WATCHERS_MAX} watchers is reached: try again later")
            if self._cluster.state is State.OPEN:
                await self._feed.begin()
            await answer.prepare(request)
            watcher = _Watcher(self._feed, self._engine, answer, prefix, bounds)
            try:
                await watcher.write(_RETRY)
                while self._cluster.state is not State.OPEN and not self._feed.stopping:
                    await watcher.write(b": the namenode is %b\n\n" % self._cluster.state.encode())
                    await asyncio.sleep(_OPENS_S)
                if not self._feed.stopping:
                    await self._feed.begin()
                    await watcher.run(after)
            except TimeoutError:
                raise ConnectionResetError("the watcher has stopped reading") from None
            # the response has begun; the client gets the error on reconnect
            except (Unavailable, NoToken, AccessDenied):
                pass
            return answer


class _Watcher:
    """Sends events to one client of `GET /events`. Its writes raise TimeoutError if the client stops reading."""

    def __init__(
        self, feed: Feed, engine: MetadataEngine, answer: web.StreamResponse, prefix: bytes, bounds: Callable[[], bytes]
    ) -> None:
        """Stream the events below the path `prefix` to the response `answer`.

        `bounds` returns the directory that the client's token is scoped to, if any, and raises once the token is
        invalid.
        """
        self._bounds = bounds
        self._feed = feed
        self._engine = engine
        self._answer = answer
        self._prefix = prefix
        self._loop = asyncio.get_running_loop()
        self._quiet_until_s = self._loop.time() + _QUIET_S

    async def write(self, data: bytes) -> None:
        async with asyncio.timeout(_STALLED_S):
            await self._answer.write(data)
        self._quiet_until_s = self._loop.time() + _QUIET_S

    async def run(self, after: Position | None) -> None:
        """Send events until the process stops. Raises Unavailable."""
        if after is None:
            place = self._feed.now()
            await self._send_position(POSITION, place)
        elif after.is_of(self._engine.history):
            place = after.place
            if self._feed.read(place, 1) is not None:
                await self._send_position(POSITION, place)
        else:
            place = await self._reset("the position belongs to another history of the metadata")
        sent = place
        while not self._feed.stopping:
            await self._feed.begin()
            news = self._feed.news
            page = self._feed.read(place, _PAGE)
            if page is None:
                place = sent = await self._reset("the events after the position are no longer stored")
                continue
            found = [(at, event) for at, event in page.events if concerns(event, self._prefix)]
            within = self._bounds()
            if found:
                await self.write(b"".join(self._message(at, event, within) for at, event in found))
                sent = found[-1][0]
            place = page.until
            try:
                async with asyncio.timeout_at(self._quiet_until_s):
                    # A watcher that is far behind never waits, so it must yield to other tasks.
                    await (asyncio.sleep(0) if page.events else news.wait())
                is_due = self._loop.time() >= self._quiet_until_s
            except TimeoutError:
                is_due = True
            if is_due:
                # Advance the client's position even if no event concerned it, or that position would expire.
                await self.write(b":\n\n" if place == sent else b"id: %b\n\n" % self._position(place))
                sent = place

    async def _reset(self, reason: str) -> EventCursor:
        place = self._feed.now()
        await self._send_position(RESET, place, reason)
        return place

    async def _send_position(self, event: str, place: EventCursor, reason: str = "") -> None:
        await self.write(self._position_message(event, place, reason))

    def _position_message(self, event: str, place: EventCursor, reason: str) -> bytes:
        position = self._position(place).decode()
        return format_message(event, position, PositionBody(position, reason))

    def _position(self, place: EventCursor) -> bytes:
        return str(position_of(place, self._engine.history)).encode()

    def _message(self, place: EventCursor, event: Event, within: bytes) -> bytes:
        seen = seen_from(event, within) if within else event
        if seen is None:
            return self._position_message(RESET, place, "a name was exchanged with one outside the token's directory")
        message = format_message(seen.kind, self._position(place).decode(), _body(seen))
        return (
            message
            if len(message) <= MESSAGE_MAX
            else self._position_message(RESET, place, "an event's path is too long")
        )


def concerns(event: Event, prefix: bytes) -> bool:
    """Return whether an event affects `prefix` or anything below it."""
    for path in (event.path, event.old_path):
        if path is None:
            continue
        if is_at_or_below(path, prefix):
            return True
        if event.has_below and prefix.startswith(path + b"/"):
            return True
    return False


def seen_from(event: Event, within: bytes) -> Event | None:
    """Return an event as a token scoped to `within` may see it, without any path outside that directory.

    Return None if the event cannot describe the new state without such a path.
    """
    is_new, is_old = (path is not None and is_at_or_below(path, within) for path in (event.path, event.old_path))
    if is_new and (is_old or event.old_path is None):
        return event
    kind = event.kind
    if kind is Kind.EXCHANGED:
        return None
    if is_new:  # `created` would imply an empty directory
        return replace(event, kind=kind if event.has_below else Kind.CREATED, old_path=None)
    if is_old:
        kind = Kind.DELETED
    elif kind is Kind.MOVED:  # a directory above
        leaves = event.old_path is not None and is_at_or_below(within, event.old_path)
        kind = Kind.DELETED if leaves else kind
    path = event.old_path if is_old else within
    return replace(event, kind=kind, path=path, old_path=None, size=None, version=None, mtime_ns=None)


def _body(event: Event) -> EventBody:
    path, path_bytes = exact_text(event.path or b"/")
    old_path, old_path_bytes = exact_text(event.old_path or b"")
    return EventBody(
        path=path,
        path_bytes=path_bytes,
        old_path=old_path,
        old_path_bytes=old_path_bytes,
        type=event.type.name.lower(),
        ino=event.ino,
        size=event.size,
        version=event.version,
        mtime_ns=event.mtime_ns,
        mtime="" if event.mtime_ns is None else format_time(event.mtime_ns),
        time_ns=event.time_ns,
        time=format_time(event.time_ns),
    )
