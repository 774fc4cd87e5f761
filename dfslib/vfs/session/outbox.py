"""Requests on their way into one connection: in their order, and no call waits for a peer that takes nothing.

One task alone writes. aiohttp has all who wait for room in a connection share one future: a call that is cancelled
there cancels the others, and none is woken when the connection is given up.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable

import aiohttp

from dfslib.wire.session import Result


class Pending:
    """A request that is waited for. `first`: it is part of what the namenode is to be told before all else.
    `is_answered`: also where the wait was cancelled just before."""

    __slots__ = ("answer", "first", "frame", "is_answered", "sent", "sent_s")

    def __init__(self, frame: bytes, *, first: bool) -> None:
        self.frame = frame
        self.answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self.first = first
        self.sent = False
        self.sent_s = 0.0
        self.is_answered = False

    def ask_instead(self, frame: bytes) -> None:
        """Its caller has gone, and this is sent under its number from now on."""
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
        """Until it is cancelled. What nobody waits for any more is not sent."""
        while True:
            await self._more.wait()
            self._more.clear()
            while self._queue:
                pending = self._queue.popleft()
                if pending.answer.done():
                    continue
                if not pending.sent:  # what comes for one that is sent again may answer the first
                    pending.sent, pending.sent_s = True, self._since_boot_s()
                with contextlib.suppress(ConnectionError, aiohttp.ClientError, RuntimeError):  # it is sent again
                    await self._socket.send_bytes(pending.frame)
