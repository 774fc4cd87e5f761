"""Authenticated WebSockets between members (sealing.py)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Final, NamedTuple

import aiohttp
import msgspec
from aiohttp import WSMsgType, web

from dfslib.errors import InvalidArgument, Unavailable, Unproven, VersionMismatch
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.sealing import (
    MAC_BYTES,
    NONCE_BYTES,
    Greeting,
    Hello,
    Purpose,
    Seal,
    Secret,
    decode_greeting,
    decode_hello,
    encode,
    recognised,
)
from dfslib.runtime.audit import log_request
from dfslib.transfer.peer_session import PeerSession, why_no_answer
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import require_protocol

PIECE_BYTES: Final = 256 << 10
"""The most data in one frame, which bounds how long a heartbeat waits behind entries."""
_FRAME_MAX: Final = PIECE_BYTES + MAC_BYTES + 64
_OTHER: Final = "other member"
_GREETING_S: Final = 2.0
"""The timeout of the handshake."""
_USER_TIMEOUT_MS: Final = 3000
"""Close a connection if the peer acknowledges nothing for this long. By default the kernel retries for 15 minutes, at
growing intervals, and so is slow to notice that the network is back.
"""


class Identity(NamedTuple):
    """This member, and what it needs to authenticate itself."""

    own: Peer
    keys: Callable[[], Sequence[bytes]]
    chance: Random


class Sealed:
    """An authenticated connection to `peer`."""

    def __init__(
        self, raw: web.WebSocketResponse | aiohttp.ClientWebSocketResponse, peer: Peer, sending: Seal, receiving: Seal
    ) -> None:
        self._raw = raw
        self.peer = peer
        self._sending = sending
        self._receiving = receiving

    async def send(self, data: bytes) -> None:
        """Send an authenticated frame of at most PIECE_BYTES plus a short header. Raises ConnectionError."""
        await self._raw.send_bytes(self._sending.close(data))

    async def receive(self) -> memoryview | None:
        """Return the next frame, or None once the connection is closed. Raises Unproven."""
        message = await self._raw.receive()
        return self._receiving.open(message.data) if message.type is WSMsgType.BINARY else None

    async def close(self) -> None:
        await self._raw.close()


async def accept(
    request: web.Request, identity: Identity, purpose: Purpose
) -> tuple[web.StreamResponse, Sealed | None]:
    """Accept a member's WebSocket. Return the response and the connection, which is None if authentication fails.

    Raises InvalidArgument if the request is not for a WebSocket.
    """
    raw = web.WebSocketResponse(max_msg_size=_FRAME_MAX, compress=False, timeout=1.0)
    if not raw.can_prepare(request).ok:
        raise InvalidArgument("this address is for the other namenodes of the group")
    await raw.prepare(request)
    if request.transport is not None:
        _set_timeout(request.transport.get_extra_info("socket"))
    greeting = Greeting(identity.chance.randbytes(NONCE_BYTES), identity.own.folder, PROTOCOL_VERSION)
    try:
        async with asyncio.timeout(_GREETING_S):
            await raw.send_bytes(encode(greeting))
            hello = decode_hello(await raw.receive_bytes())
            require_protocol(_OTHER, hello.protocol)
            secret = recognised(identity.keys(), purpose, greeting, hello)
            if hello.to != greeting.name:
                raise Unproven("the client expects a different member")
            await raw.send_bytes(secret.proof("answers"))
    except VersionMismatch:  # logged once by our own connection to that member; it retries ten times a second
        await raw.close()
        return raw, None
    except (Unproven, TimeoutError, TypeError, *UNDECODABLE, ConnectionError) as error:
        log_request("refused", request, reason=str(error) or type(error).__name__)
        await raw.close()
        return raw, None
    return raw, Sealed(raw, hello.peer, secret.seal("answers"), secret.seal("connects"))


@asynccontextmanager
async def connect(
    session: PeerSession, address: str, identity: Identity, to: Peer, purpose: Purpose
) -> AsyncIterator[Sealed]:
    """Open an authenticated WebSocket to the member `to`.

    Raises Unavailable if it does not answer, Unproven if its identity or key is wrong, or VersionMismatch.
    """
    try:
        async with asyncio.timeout(_GREETING_S):
            raw = await session.ws_connect(
                address, max_msg_size=_FRAME_MAX, timeout=aiohttp.ClientWSTimeout(ws_close=1.0)
            )
    except (TimeoutError, aiohttp.ClientError, OSError) as error:
        raise Unavailable(f"{to.url}: {why_no_answer(error)}") from error
    try:
        yield await _handshake(raw, identity, to, purpose)
    finally:
        await raw.close()


async def _handshake(raw: aiohttp.ClientWebSocketResponse, identity: Identity, to: Peer, purpose: Purpose) -> Sealed:
    _set_timeout(raw.get_extra_info("socket"))
    try:
        async with asyncio.timeout(_GREETING_S):
            greeting = decode_greeting(await raw.receive_bytes())
            require_protocol(_OTHER, greeting.protocol)
            if greeting.name != to.folder:
                raise Unproven(
                    f"{to.url} no longer has the data directory of namenode {to.id}: remove that namenode, then add "
                    "it again"
                )
            hello = Hello(identity.chance.randbytes(NONCE_BYTES), identity.own, to.folder, b"", PROTOCOL_VERSION)
            secret = Secret(identity.keys()[0], purpose, greeting, hello)
            await raw.send_bytes(encode(msgspec.structs.replace(hello, proof=secret.proof("connects"))))
            secret.require("answers", await raw.receive_bytes())
    except (TimeoutError, TypeError, *UNDECODABLE, ConnectionError, aiohttp.ClientError) as error:
        raise Unavailable(f"{to.url} did not complete the handshake: {error}") from error
    return Sealed(raw, to, secret.seal("connects"), secret.seal("answers"))


def _set_timeout(connection: socket.socket | None) -> None:
    if connection is not None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _USER_TIMEOUT_MS)
