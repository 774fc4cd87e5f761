"""`/log`: receive the standby log from the namenode and serve its files. The protocol is in wire/log.py."""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import BinaryIO, Final
from weakref import WeakSet

from aiohttp import WSCloseCode, WSMsgType, web

from dfslib.datanode.services import SERVICES, Services
from dfslib.datanode.store.disk_errors import disk_errors
from dfslib.errors import DfsError
from dfslib.runtime.logs import event
from dfslib.transfer.answers import answer_json
from dfslib.transfer.whole_files import in_thread, send_file
from dfslib.wire.log import MESSAGE_MAX, decode_batch
from dfslib.wire.messages import LogFilesBody
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.log")

_PIECE_BYTES: Final = 1 << 20
_HEARTBEAT_S: Final = 10.0
"""WebSocket ping interval, which detects a namenode that disappeared without closing the connection."""
_LOG_SOCKETS: Final[web.AppKey[WeakSet[web.WebSocketResponse]]] = web.AppKey("log_sockets", WeakSet)


def close_sockets_on_shutdown(app: web.Application) -> None:
    """Close all standby log WebSockets when the application shuts down.

    From then on the server reads nothing from them, so a namenode that closed one would wait in vain for the reply.
    """
    sockets: WeakSet[web.WebSocketResponse] = WeakSet()

    async def close(_: web.Application) -> None:
        for socket in list(sockets):
            await socket.close(code=WSCloseCode.GOING_AWAY)

    app[_LOG_SOCKETS] = sockets
    app.on_shutdown.append(close)


async def follow_log(request: web.Request) -> web.StreamResponse:
    """Receive log batches over a WebSocket. For a plain GET, list the log files and the latest position."""
    services = request.app[SERVICES]
    socket = web.WebSocketResponse(heartbeat=_HEARTBEAT_S, max_msg_size=MESSAGE_MAX, compress=False)
    if not socket.can_prepare(request).ok:
        names = await in_thread(services.pool, services.log.names)
        return answer_json(LogFilesBody(names, services.log.position))
    await socket.prepare(request)
    request.app[_LOG_SOCKETS].add(socket)
    # In a task of its own, so that a batch does not resume every middleware around this handler.
    await asyncio.create_task(_receive_batches(services, socket), name="standby log")
    return socket


async def _receive_batches(services: Services, socket: web.WebSocketResponse) -> None:
    writer = await services.log_thread.call(services.log.begin)
    try:
        while (message := await socket.receive()).type is WSMsgType.BINARY:
            batch = decode_batch(message.data)
            await services.log_thread.call(partial(services.log.apply, writer, batch))
            await socket.send_bytes(b"")
    except (DfsError, *UNDECODABLE, ConnectionResetError) as error:
        log.warning(event("standby log connection closed", reason=error))
        await socket.close(message=str(error).encode()[:100])


async def get_log(request: web.Request) -> web.StreamResponse:
    """Send the current content of a log file, which may still be growing."""
    services = request.app[SERVICES]
    path = await in_thread(services.pool, lambda: services.log.path(request.match_info["name"]))
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    with await in_thread(services.pool, lambda: path.open("rb")) as file:
        await response.prepare(request)
        await send_file(services.pool, partial(_read, file), response)
    await response.write_eof()
    return response


def _read(file: BinaryIO) -> bytes:
    with disk_errors():
        return file.read(_PIECE_BYTES)
