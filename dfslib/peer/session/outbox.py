"""The send queue of one connection. It keeps requests in order, and no call blocks on a peer that stops reading.

Only one task writes. In aiohttp, all writers that wait for buffer space share one future: cancelling one cancels the
others, and none is woken when the connection is abandoned.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable

import aiohttp

from dfslib.wire.session import Result


class Pending:
    """A request that awaits its reply.

    `first`: it belongs to the recovery, which precedes all other requests. `is_answered` is set even if the wait was
    cancelled just before the reply.
    """

    __slots__ = ("answer", "first", "frame", "is_answered", "sent", "sent_s")

    def __init__(self, frame: bytes, *, first: bool) -> None:
        self.frame = frame
        self.answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self.first = first
        self.sent = False
        self.sent_s = 0.0
        self.is_answered = False

    def replace_frame(self, frame: bytes) -> None:
        """Replace an abandoned request by another frame with the same number."""
        self.frame = frame
        self.answer = asyncio.get_running_loop().create_future()


class Outbox:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse, since_boot_s: Callable[[], float]) -> None:
        self._socket = socket
        self._since_boot_s = since_boot_s
        self._queue: deque[Pending] = deque()
        self._more = asyncio.Event()

    def add(self, pending: Pending) -> None:
        self._queue.append(pending)
        self._more.set()

    async def run(self) -> None:
        """Send queued requests until cancelled, skipping those that nothing waits for."""
        while True:
            await self._more.wait()
            self._more.clear()
            while self._queue:
                pending = self._queue.popleft()
                if pending.answer.done():
                    continue
                if not pending.sent:  # keep the first time: the reply may be to the first attempt
                    pending.sent, pending.sent_s = True, self._since_boot_s()
                with contextlib.suppress(ConnectionError, aiohttp.ClientError, RuntimeError):  # it is sent again
                    await self._socket.send_bytes(pending.frame)
