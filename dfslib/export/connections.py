"""The WebSocket at `GET /exports/INO`, for clients such as mounts that send many operations."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakSet

from aiohttp import WSCloseCode, WSMsgType, web

from dfslib.errors import DfsError
from dfslib.export.fences import Fence
from dfslib.export.locks import Locks
from dfslib.export.operations import Caller, answer, answer_from_disk, answer_from_memory
from dfslib.export.services import Export, Services
from dfslib.export.watches import Listener, Watches
from dfslib.model import User
from dfslib.wire import exports as wire
from dfslib.wire.undecodable import UNDECODABLE

_CONCURRENT_MAX: Final = 16
"""Concurrent operations per client. Further requests wait in the connection."""
_BATCHED_BYTES_MAX: Final = 8 << 10
"""Larger responses are sent at once and not batched, since one frame may request any number of them."""
_HEARTBEAT_S: Final = 10.0
_OPEN: Final[web.AppKey[WeakSet[web.WebSocketResponse]]] = web.AppKey("export_sockets", WeakSet)


def close_sockets_on_shutdown(app: web.Application) -> None:
    """Close all WebSockets when the application shuts down."""
    sockets: WeakSet[web.WebSocketResponse] = WeakSet()
    app[_OPEN] = sockets

    async def close(_: web.Application) -> None:
        closing = (socket.close(code=WSCloseCode.GOING_AWAY) for socket in list(sockets))
        await asyncio.gather(*closing, return_exceptions=True)

    app.on_shutdown.append(close)


class _Outbox:
    """Sends messages to one client. Small responses share a frame, preceded by all pending change notifications."""

    def __init__(self, socket: web.WebSocketResponse, watches: Watches, tasks: asyncio.TaskGroup) -> None:
        """Create a WebSocket's outbox. It sends from the task group `tasks`, so do not use it after that exits."""
        self._socket = socket
        self._watches = watches
        self._tasks = tasks
        self._is_notifying = False
        self._waiting: list[wire.Said] = []
        self.listener: Final = Listener(self._notify)

    def _notify(self) -> None:
        """Schedule sending the pending change notifications."""
        if not self._is_notifying:
            self._is_notifying = True
            self._tasks.create_task(self._send_changes())

    async def _send_changes(self) -> None:
        await self.send([])
        self._is_notifying = False  # no await separates this from `send` finding nothing left

    async def send(self, messages: list[wire.Said]) -> None:
        """Send messages; return when the socket has accepted them or is closed. Frames keep the order of calls."""
        self._waiting += messages
        while frame := self._next():
            with suppress(ConnectionError):  # the client is gone, and the receive loop will end
                await self._socket.send_bytes(wire.encode(frame))

    def _next(self) -> list[wire.Said]:
        size = count = 0
        for message in self._waiting:
            size += _size(message)
            if count and size > wire.SHORT_MAX:
                break
            count += 1
        frame, self._waiting = self._waiting[:count], self._waiting[count:]
        return [*self._watches.take(self.listener), *frame]


def _size(message: wire.Said) -> int:
    """Estimate a message's size in bytes, counting only payloads that can be large."""
    match message:
        case wire.ExportAnswer(_, wire.Data(data) | wire.ExportContent(_, bytes(data))):
            return len(data)
        case wire.ExportAnswer(_, wire.Pieces(pieces)):
            return sum(map(len, pieces))
        case wire.ExportAnswer(_, wire.Entries() | wire.Xattrs()):
            return wire.SHORT_MAX
    return 0


async def serve_websocket(
    request: web.Request,
    services: Services,
    export: Export,
    user: User | None,
    locks: Locks | None,
    may_ask: Callable[[], bool],
    fence: Fence,
) -> web.StreamResponse:
    """Serve operations until the client disconnects, sends an invalid frame, or its token or its reader ends.

    After expiry the client reconnects with a new token, if the namenode still issues one.
    """
    socket = web.WebSocketResponse(heartbeat=_HEARTBEAT_S, max_msg_size=wire.FRAME_MAX, compress=False)
    await socket.prepare(request)
    request.app[_OPEN].add(socket)
    free = asyncio.Semaphore(_CONCURRENT_MAX)

    async def reply(ask: wire.Ask) -> None:
        try:
            try:
                find = answer if isinstance(ask.operation, wire.Read) else answer_from_disk
                with fence.passing():
                    found: wire.Result | DfsError = await find(services, export, ask, caller)
            except DfsError as error:
                found = error
            await outbox.send([_message(ask, found)])
        finally:
            free.release()  # only after sending, or responses to a client that does not read would pile up

    async def close_when_revoked() -> None:
        await services.readers.until_ended(fence.alias)
        await socket.close(code=WSCloseCode.POLICY_VIOLATION)

    async with asyncio.TaskGroup() as tasks:
        outbox, closing = _Outbox(socket, services.watches, tasks), tasks.create_task(close_when_revoked())
        with services.watches.listening(outbox.listener):
            caller = Caller(user, locks, partial(services.watches.watch, listener=outbox.listener))
            while (frame := await socket.receive()).type is WSMsgType.BINARY and may_ask():
                try:
                    asks, known = wire.decode_asks(frame.data)
                except UNDECODABLE as error:
                    await socket.close(code=WSCloseCode.INVALID_TEXT, message=str(error).encode()[:100])
                    break
                for ask in asks:
                    if (message := _from_memory(services, export, ask, user)) is not None:
                        known.append(message)
                        if _size(message) > _BATCHED_BYTES_MAX:
                            await outbox.send(known)
                            known = []
                    else:
                        await free.acquire()
                        tasks.create_task(reply(ask))
                await outbox.send(known)
        closing.cancel()
    return socket


def _from_memory(services: Services, export: Export, ask: wire.Ask, user: User | None) -> wire.Said | None:
    """Answer a request on the event loop, from cached data.

    Return None if that might block, or if the response is so large that it would delay other requests.
    """
    if isinstance(ask.operation, wire.Read):
        return None
    try:
        found = answer_from_memory(services, export, ask.operation, user)
    except DfsError as error:
        return _message(ask, error)
    return None if found is None else _message(ask, found)


def _message(ask: wire.Ask, found: wire.Result | DfsError) -> wire.Said:
    if isinstance(found, DfsError):
        return wire.Failure(ask.number, found.code, found.message)
    return wire.ExportAnswer(ask.number, found)
