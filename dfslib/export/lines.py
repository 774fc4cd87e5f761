"""An exporter that nobody reaches calls the namenode, and serves what comes over that line (wire/exporters.py)."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

import aiohttp

from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.transfer.websockets import PIECE_MAX, carry_stream
from dfslib.wire import routes
from dfslib.wire.exporters import CALL_S

log = logging.getLogger("dfs.export")


class Calls:
    """To be closed before the session is."""

    def __init__(self, session: PeerSession, protocol: Callable[[], asyncio.Protocol]) -> None:
        """`protocol` makes what serves one connection of plain HTTP."""
        self._session: Final = session
        self._protocol: Final = protocol
        self._tasks: Final = Tasks()
        self._reason = ""
        """Why the last call failed; told once."""

    def call(self, namenode_url: str, ticket: str) -> None:
        """Begin a line. It lasts until the namenode or the server here ends it."""
        self._tasks.spawn(self._serve(namenode_url, ticket), "line to the namenode")

    async def close(self) -> None:
        await self._tasks.close()

    async def _serve(self, namenode_url: str, ticket: str) -> None:
        url = namenode_url + routes.with_pass(routes.CLUSTER_EXPORT_LINE, ticket)
        try:
            async with asyncio.timeout(CALL_S):
                far = await self._session.ws_connect(url, max_msg_size=PIECE_MAX, compress=0)
        except aiohttp.WSServerHandshakeError as error:  # its text has the ticket
            self._failed(namenode_url, f"it answers {error.status}: does a proxy before it pass WebSockets on?")
            return
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            self._failed(namenode_url, why_no_answer(error))
            return
        self._reason = ""
        async with far:
            near, served = socket.socketpair()
            with near:
                await asyncio.get_running_loop().connect_accepted_socket(self._protocol, served)
                await carry_stream(far, near)

    def _failed(self, namenode_url: str, reason: str) -> None:
        if reason != self._reason:
            self._reason = reason
            log.warning(event("the namenode cannot be called back", namenode=namenode_url, reason=reason))
