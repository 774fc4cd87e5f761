"""Reverse tunnels for an exporter that the namenode cannot reach (wire/exporters.py).

The exporter connects to the namenode and serves the HTTP requests that arrive over that connection.
"""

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


class Tunnels:
    """The reverse tunnels through which the namenode reaches this exporter. Close this object before `session`."""

    def __init__(self, session: PeerSession, protocol: Callable[[], asyncio.Protocol]) -> None:
        """Start without tunnels. `protocol` creates the handler for the plain HTTP connection inside each tunnel."""
        self._session: Final = session
        self._protocol: Final = protocol
        self._tasks: Final = Tasks()
        self._reason = ""
        """The reason for the last failure, so that it is logged only once."""

    def call(self, namenode_url: str, ticket: str) -> None:
        """Open a tunnel in the background. It lasts until the namenode or the local server closes it."""
        self._tasks.spawn(self._serve(namenode_url, ticket), "tunnel to the namenode")

    async def close(self) -> None:
        await self._tasks.close()

    async def _serve(self, namenode_url: str, ticket: str) -> None:
        url = namenode_url + routes.with_pass(routes.CLUSTER_EXPORT_LINE, ticket)
        try:
            async with asyncio.timeout(CALL_S):
                far = await self._session.ws_connect(url, max_msg_size=PIECE_MAX, compress=0)
        except aiohttp.WSServerHandshakeError as error:  # its message contains the ticket, so it is not logged
            self._failed(namenode_url, f"HTTP {error.status}: check that any proxy in between forwards WebSockets")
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
            log.warning(event("cannot open a tunnel to the namenode", namenode=namenode_url, reason=reason))
