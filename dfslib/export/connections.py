"""A client that asks much, such as a mount, has a WebSocket: `GET /exports/INO`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakSet

from aiohttp import WSCloseCode, WSMsgType, web

from dfslib.errors import DfsError
from dfslib.export.answering import Asker, answer, answer_from_disk, answer_from_memory
from dfslib.export.locks import Locks
from dfslib.export.services import Export, Services
from dfslib.export.watches import Listener, Watches
from dfslib.model import User
from dfslib.wire import exports as wire
from dfslib.wire.undecodable import UNDECODABLE

_AT_ONCE: Final = 16
"""Of one client; it may send more, and these wait in its connection."""
_LONG: Final = 8 << 10
"""Answers with more bytes leave at once: a client may ask for any number of them together."""
_HEARTBEAT_S: Final = 10.0
_OPEN: Final[web.AppKey[WeakSet[web.WebSocketResponse]]] = web.AppKey("export_sockets", WeakSet)


def close_with(app: web.Application) -> None:
    """Connections end when the application does."""
    sockets: WeakSet[web.WebSocketResponse] = WeakSet()
    app[_OPEN] = sockets

    async def close(_: web.Application) -> None:
        closing = (socket.close(code=WSCloseCode.GOING_AWAY) for socket in list(sockets))
        await asyncio.gather(*closing, return_exceptions=True)

    app.on_shutdown.append(close)


class _Conversation:
    """What is said to one client: in one frame what is short and comes together, and before it what has changed until
    then."""

    def __init__(self, socket: web.WebSocketResponse, watches: Watches, tasks: asyncio.TaskGroup) -> None:
        """To be left before `tasks` are."""
        self._socket = socket
        self._watches = watches
        self._tasks = tasks
        self._is_telling = False
        self._waiting: list[wire.Said] = []
        self.listener: Final = Listener(self._tell)

    def _tell(self) -> None:
        """Something has changed."""
        if not self._is_telling:
            self._is_telling = True
            self._tasks.create_task(self._say_changes())

    async def _say_changes(self) -> None:
        await self.say([])
        self._is_telling = False  # in the step in which nothing was left to be said

    async def say(self, said: list[wire.Said]) -> None:
        """Returns when the connection has taken it, or has ended. A frame has its place among others at once."""
        self._waiting += said
        while frame := self._next():
            with suppress(ConnectionError):  # it has gone, and `converse` ends
                await self._socket.send_bytes(wire.encode(frame))

    def _next(self) -> list[wire.Said]:
        size = count = 0
        for said in self._waiting:
            size += _size(said)
            if count and size > wire.SHORT_MAX:
                break
            count += 1
        frame, self._waiting = self._waiting[:count], self._waiting[count:]
        return [*self._watches.take(self.listener), *frame]


def _size(said: wire.Said) -> int:
    """Bytes, of what may be long."""
    match said:
        case wire.ExportAnswer(_, wire.Data(data) | wire.ExportContent(_, bytes(data))):
            return len(data)
        case wire.ExportAnswer(_, wire.Pieces(pieces)):
            return sum(map(len, pieces))
        case wire.ExportAnswer(_, wire.Entries() | wire.Xattrs()):
            return wire.SHORT_MAX
    return 0


async def converse(
    request: web.Request,
    services: Services,
    export: Export,
    user: User | None,
    locks: Locks | None,
    may_ask: Callable[[], bool],
) -> web.StreamResponse:
    """Answer until the client ends it, or says what is no request, or its pass has expired: then it comes again with
    another one, if it is still given any."""
    socket = web.WebSocketResponse(heartbeat=_HEARTBEAT_S, max_msg_size=wire.FRAME_MAX, compress=False)
    await socket.prepare(request)
    request.app[_OPEN].add(socket)
    free = asyncio.Semaphore(_AT_ONCE)

    async def reply(asked: wire.Ask) -> None:
        try:
            try:
                find = answer if isinstance(asked.operation, wire.Read) else answer_from_disk
                found: wire.Result | DfsError = await find(services, export, asked, asker)
            except DfsError as error:
                found = error
            await conversation.say([_said(asked, found)])
        finally:
            free.release()  # not before: who takes no answers would have all of them wait in memory

    async with asyncio.TaskGroup() as tasks:
        conversation = _Conversation(socket, services.watches, tasks)
        with services.watches.listening(conversation.listener):
            asker = Asker(user, locks, partial(services.watches.watch, listener=conversation.listener))
            while (message := await socket.receive()).type is WSMsgType.BINARY and may_ask():
                try:
                    asks = wire.decode_asks(message.data)
                except UNDECODABLE as error:
                    await socket.close(code=WSCloseCode.INVALID_TEXT, message=str(error).encode()[:100])
                    break
                known = list[wire.Said]()
                for asked in asks:
                    if (said := _from_memory(services, export, asked, user)) is not None:
                        known.append(said)
                        if _size(said) > _LONG:
                            await conversation.say(known)
                            known = []
                    else:
                        await free.acquire()
                        tasks.create_task(reply(asked))
                await conversation.say(known)
    return socket


def _from_memory(services: Services, export: Export, asked: wire.Ask, user: User | None) -> wire.Said | None:
    """None where that may have to wait for the disk, or is long: then others are not to wait until it is sent."""
    if isinstance(asked.operation, wire.Read):
        return None
    try:
        found = answer_from_memory(services, export, asked.operation, user)
    except DfsError as error:
        return _said(asked, error)
    return None if found is None else _said(asked, found)


def _said(asked: wire.Ask, found: wire.Result | DfsError) -> wire.Said:
    if isinstance(found, DfsError):
        return wire.Failure(asked.number, found.code, found.message)
    return wire.ExportAnswer(asked.number, found)
