"""Relay a WebSocket to another WebSocket or to a socket.

Each message is written before the next is read, so TCP flow control slows a fast sender down.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

import aiohttp
from aiohttp import WSMsgType, web

WebSocket = web.WebSocketResponse | aiohttp.ClientWebSocketResponse

_PIECE_BYTES: Final = 256 << 10
PIECE_MAX: Final = 2 * _PIECE_BYTES
"""The `max_msg_size` of a WebSocket that carries a stream."""
_STALL_S: Final = 120.0
"""Longer than the endpoints' own timeouts for a peer that stops reading."""
_CLOSE_S: Final = 10.0
"""The time limit for closing, since a peer that does not read never acknowledges the close frame."""


async def carry_frames(one: WebSocket, other: WebSocket) -> None:
    """Relay frames in both directions until one side closes or stops reading for two minutes.

    Pings are relayed too, if `autoping` is off on both sides.
    """
    await _until_one_ends(_frames(one, other), _frames(other, one))


async def carry_stream(far: WebSocket, near: socket.socket) -> None:
    """Relay bytes between the socket `near` and binary frames on `far` until either ends. Closes both."""
    try:
        with near:
            near.setblocking(False)
            await _until_one_ends(_send(near, far), _receive(far, near))
    finally:
        await hang_up(far)


async def hang_up(websocket: WebSocket) -> None:
    """Close a WebSocket, with a time limit."""
    with suppress(TimeoutError):  # aiohttp has closed the connection then
        async with asyncio.timeout(_CLOSE_S):
            await websocket.close()


async def _until_one_ends(*ways: Coroutine[Any, Any, None]) -> None:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(way) for way in ways]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()


async def _frames(source: WebSocket, target: WebSocket) -> None:
    with suppress(ConnectionError, aiohttp.ClientError, TimeoutError):
        async for message in source:
            async with asyncio.timeout(_STALL_S):  # a closed source goes unnoticed while this waits
                if message.type is WSMsgType.BINARY:
                    await target.send_bytes(message.data)
                elif message.type is WSMsgType.TEXT:
                    await target.send_str(message.data)
                elif message.type is WSMsgType.PING:
                    await target.ping(message.data)
                elif message.type is WSMsgType.PONG:
                    await target.pong(message.data)


async def _send(near: socket.socket, far: WebSocket) -> None:
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError, aiohttp.ClientError, TimeoutError):
        while piece := await loop.sock_recv(near, _PIECE_BYTES):
            async with asyncio.timeout(_STALL_S):
                await far.send_bytes(piece)


async def _receive(far: WebSocket, near: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while (message := await far.receive()).type is WSMsgType.BINARY:
        with suppress(ConnectionError):  # `_send` forwards the peer's last bytes, then ends both directions
            await loop.sock_sendall(near, message.data)
