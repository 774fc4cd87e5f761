"""`GET /events`: a stream of the changes below a path.

Watchers have no queues. Each connection reads the event store from its own position, as fast as its client receives.
One that falls behind the stored events gets a reset.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from aiohttp import web

from dfslib.errors import AccessDenied, NoToken, Unavailable
from dfslib.namenode.access.admission import reauthenticate
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.api.events.deriving import Event
from dfslib.namenode.api.events.event_store import EventCursor
from dfslib.namenode.api.events.feed import Feed
from dfslib.namenode.api.events.positions import Position, parse_position, position_of
from dfslib.namenode.api.events.visibility import Unknown, concerns, shown_to
from dfslib.namenode.cluster.identity import Cluster, State
from dfslib.namenode.operations.principal import Principal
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

WATCHERS_MAX: Final = 1000
"""The most concurrent connections. Each change wakes all of them."""
_QUIET_S: Final = 10.0
"""The keep-alive interval. Proxies close connections that are idle for a minute or less."""
_STALLED_S: Final = 60.0
"""A client that reads nothing for this long is disconnected. It may resume from its position."""
_OPENS_S: Final = 1.0
"""How often a waiting connection checks whether the metadata is open."""
_RIGHTS_S: Final = 1.0
"""How often the rights of a user are checked while nothing changes."""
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
        names = params.directory("path")
        prefix = b"".join(b"/" + name for name in names)

        def authorize() -> Principal:
            """Return the caller's current rights. Raises NoToken or AccessDenied."""
            caller = reauthenticate(self._clients, request)
            if caller.user is not None and not caller.account:
                raise AccessDenied("a token with a uid cannot watch: use one without, or one that belongs to a user")
            if not (caller.scope.overlaps(names) if caller.account else caller.scope.contains(names)):
                raise AccessDenied("the watched path is outside the token's directory")
            return caller

        if self._cluster.state is State.OPEN:
            authorize()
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
            watcher = _Watcher(self._feed, self._engine, answer, prefix, authorize)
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
        self, feed: Feed, engine: MetadataEngine, answer: web.StreamResponse, prefix: bytes,
        authorize: Callable[[], Principal],
    ) -> None:  # fmt: skip
        """Stream the events below the path `prefix` to the response `answer`.

        `authorize` returns the client's current rights, and raises once it may no longer watch.
        """
        self._authorize = authorize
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
        sent, who = place, self._authorize()
        while not self._feed.stopping:
            await self._feed.begin()
            news = self._feed.news
            page = self._feed.read(place, _PAGE)
            if page is None:
                place = sent = await self._reset("the events after the position are no longer stored")
                continue
            concerning = [(at, event) for at, event in page.events if concerns(event, self._prefix)]
            who, earlier = self._authorize(), who
            if not who.sees_the_same_as(earlier):
                place = sent = await self._reset("the user's rights have changed")
                continue
            found: Sequence[tuple[EventCursor, Event | Unknown]] = concerning
            if found and who.is_bound:
                found = self._engine.read(partial(shown_to, who, concerning))
            if found:
                await self.write(b"".join(self._message(at, event) for at, event in found))
                sent = found[-1][0]
            place = page.until
            wake_s = min(self._quiet_until_s, self._loop.time() + _RIGHTS_S) if who.account else self._quiet_until_s
            try:
                async with asyncio.timeout_at(wake_s):
                    # A watcher that is far behind never waits, so it must yield to other tasks.
                    await (asyncio.sleep(0) if page.events else news.wait())
                is_due = self._loop.time() >= self._quiet_until_s
            except TimeoutError:
                is_due = wake_s == self._quiet_until_s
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

    def _message(self, place: EventCursor, event: Event | Unknown) -> bytes:
        if isinstance(event, Unknown):
            return self._position_message(RESET, place, event.reason)
        message = format_message(event.kind, self._position(place).decode(), _body(event))
        return (
            message
            if len(message) <= MESSAGE_MAX
            else self._position_message(RESET, place, "an event's path is too long")
        )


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
