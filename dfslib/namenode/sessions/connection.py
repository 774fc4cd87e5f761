"""The outgoing queue of a mount's connection. It keeps frames in order, and never waits for a slow mount."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, Protocol

from aiohttp import WSCloseCode

from dfslib.wire.session import FromNamenode, encode

_QUEUE_MAX: Final = 64 << 20
"""A mount with more unsent bytes than this is disconnected. It drops its caches when it reconnects."""
_UNREAD_MAX: Final = 1 << 20
"""While more bytes than this are unsent, no further requests are read."""


class Socket(Protocol):
    """The sending side of a WebSocket."""

    async def send_bytes(self, data: bytes, /) -> None: ...

    async def close(self, *, code: int, message: bytes, drain: bool) -> bool: ...


class Connection:
    """Sends frames in order, without blocking the caller."""

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._idle: asyncio.Future[None] | None = None
        """What `run` awaits while it has nothing to do."""
        self.is_backlogged = False
        """Whether the queue exceeds _UNREAD_MAX."""
        self._read = asyncio.Event()
        self._abort_reason: bytes | None = None
        self._finishing = False

    def finish(self) -> None:
        """Make `run` return once the queue is empty."""
        self._finishing = True
        self._wake()

    def abort(self, reason: bytes) -> None:
        """Discard the queue and close the connection. The mount drops its caches when it reconnects."""
        if self._abort_reason is None:
            self._abort_reason = reason
            self._wake()

    def send(self, message: FromNamenode) -> None:
        self.send_frame(encode(message))

    def send_frame(self, frame: bytes) -> None:
        if self._abort_reason is not None:
            return
        self._queue.append(frame)
        self._queued_bytes += len(frame)
        if self._queued_bytes > _UNREAD_MAX:
            self.is_backlogged = True
            self._read.clear()
        if self._queued_bytes > _QUEUE_MAX:
            self.abort(b"too slow")
        self._wake()

    def _wake(self) -> None:
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)

    def _end_backlog(self) -> None:
        self.is_backlogged = False
        self._read.set()

    async def until_read(self) -> None:
        """Wait until the mount has read most of its answers, or the connection has ended."""
        if self.is_backlogged:
            await self._read.wait()

    async def run(self) -> None:
        """Send frames until the connection is lost or aborted, or the queue is empty after `finish`."""
        try:
            while self._abort_reason is None:
                if self._queue:
                    frame = self._queue.popleft()
                    self._queued_bytes -= len(frame)
                    if self.is_backlogged and self._queued_bytes <= _UNREAD_MAX:
                        self._end_backlog()
                    await self.socket.send_bytes(frame)
                elif self._finishing:
                    return
                else:
                    self._idle = asyncio.get_running_loop().create_future()
                    await self._idle
        except ConnectionError:
            self.abort(b"gone")
            return
        finally:
            self._end_backlog()
        await self.close(WSCloseCode.TRY_AGAIN_LATER, self._abort_reason)

    async def close(self, code: int = WSCloseCode.GOING_AWAY, reason: bytes = b"") -> None:
        await self.socket.close(code=code, message=reason, drain=False)
