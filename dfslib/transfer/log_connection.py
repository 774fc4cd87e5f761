"""The WebSocket over which the namenode sends its latest commits to a datanode's standby log (see wire/log.py)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import aiohttp

from dfslib.errors import Unavailable
from dfslib.runtime.reusable_timeout import ReusableTimeout
from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.wire import routes
from dfslib.wire.log import Batch, encode

_CLOSE_TIMEOUT: Final = aiohttp.ClientWSTimeout(ws_close=0.1)
"""The timeout for closing. A hung datanode never confirms the close, and clients wait until it is replaced."""


class LogConnection:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._patience = ReusableTimeout()

    async def send(self, batch: Batch, timeout_s: float) -> None:
        """Send a batch of commits to the datanode's standby log, and wait until it is on disk.

        Raises Unavailable if the datanode refuses the batch or does not respond in time.
        """
        try:
            with self._patience.of(timeout_s):
                await self._socket.send_bytes(encode(batch))
                answer = await self._socket.receive()
        except TimeoutError:
            raise Unavailable(f"the datanode did not acknowledge the log write within {timeout_s:g} s") from None
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable(why_no_answer(error)) from error
        if answer.type is not aiohttp.WSMsgType.BINARY:
            raise Unavailable(f"the datanode closed the connection: {answer.extra or 'no reason given'}")


@asynccontextmanager
async def open_log(session: PeerSession, url: str, timeout_s: float) -> AsyncIterator[LogConnection]:
    """Connect to the standby log of the datanode at `url`. Raises Unavailable."""
    try:
        async with asyncio.timeout(timeout_s):
            socket = await session.ws_connect(url.rstrip("/") + routes.LOG, timeout=_CLOSE_TIMEOUT)
    except TimeoutError:
        raise Unavailable(f"cannot connect to the datanode's standby log within {timeout_s:g} s") from None
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(why_no_answer(error)) from error
    async with socket:
        yield LogConnection(socket)
