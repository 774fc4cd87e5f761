"""The connection over which a datanode is sent the namenode's latest commits (wire/log.py)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp

from dfslib.errors import Unavailable
from dfslib.runtime.patience import Patience
from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.wire import routes
from dfslib.wire.log import Batch, encode


class LogConnection:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._socket = socket
        self._patience = Patience()

    async def send(self, batch: Batch, patience_s: float) -> None:
        """Return once it is on the datanode's disk. Raises Unavailable where it says no, or nothing for so long."""
        try:
            with self._patience.of(patience_s):
                await self._socket.send_bytes(encode(batch))
                answer = await self._socket.receive()
        except TimeoutError:
            raise Unavailable(f"no answer for {patience_s:g} s") from None
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable(why_no_answer(error)) from error
        if answer.type is not aiohttp.WSMsgType.BINARY:
            raise Unavailable(f"the datanode has ended the connection: {answer.extra or 'without a word'}")


@asynccontextmanager
async def open_log(session: PeerSession, url: str, patience_s: float) -> AsyncIterator[LogConnection]:
    """`url`: the datanode's. Raises Unavailable."""
    try:
        async with asyncio.timeout(patience_s):
            socket = await session.ws_connect(url.rstrip("/") + routes.LOG)
    except TimeoutError:
        raise Unavailable(f"no connection within {patience_s:g} s") from None
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(why_no_answer(error)) from error
    async with socket:
        yield LogConnection(socket)
