"""WebSockets between members, once both have shown that they have the group's key (sealing.py)."""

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
from dfslib.namenode.log.raft.members import Peer
from dfslib.namenode.log.raft.sealing import (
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
"""Of a frame at most: what is urgent waits for no more than that."""
_FRAME_MAX: Final = PIECE_BYTES + MAC_BYTES + 64
_OTHER: Final = "other member"
_GREETING_S: Final = 2.0
"""Until both have shown who they are."""
_UNHEARD_MS: Final = 3000
"""The connection ends where the other side has acknowledged nothing for so long: the kernel would try for a quarter of
an hour, at ever longer intervals, also when the network is there again."""


class Identity(NamedTuple):
    """Who this process is, and how it shows that."""

    own: Peer
    keys: Callable[[], Sequence[bytes]]
    chance: Random


class Sealed:
    """`peer`: who is at the other end."""

    def __init__(
        self, raw: web.WebSocketResponse | aiohttp.ClientWebSocketResponse, peer: Peer, sending: Seal, receiving: Seal
    ) -> None:
        self._raw = raw
        self.peer = peer
        self._sending = sending
        self._receiving = receiving

    async def send(self, data: bytes) -> None:
        """Up to PIECE_BYTES and some. Raises ConnectionError."""
        await self._raw.send_bytes(self._sending.close(data))

    async def receive(self) -> memoryview | None:
        """None at the end. Raises Unproven."""
        message = await self._raw.receive()
        return self._receiving.open(message.data) if message.type is WSMsgType.BINARY else None

    async def close(self) -> None:
        await self._raw.close()


async def accept(
    request: web.Request, identity: Identity, purpose: Purpose
) -> tuple[web.StreamResponse, Sealed | None]:
    """The answer to the request, and what is to be used; None where the other side has not shown who it is. Raises
    InvalidArgument."""
    raw = web.WebSocketResponse(max_msg_size=_FRAME_MAX, compress=False, timeout=1.0)
    if not raw.can_prepare(request).ok:
        raise InvalidArgument("this address is for the other namenodes of the group")
    await raw.prepare(request)
    if request.transport is not None:
        _watch(request.transport.get_extra_info("socket"))
    greeting = Greeting(identity.chance.randbytes(NONCE_BYTES), identity.own.folder, PROTOCOL_VERSION)
    try:
        async with asyncio.timeout(_GREETING_S):
            await raw.send_bytes(encode(greeting))
            hello = decode_hello(await raw.receive_bytes())
            require_protocol(_OTHER, hello.protocol)
            secret = recognised(identity.keys(), purpose, greeting, hello)
            if hello.to != greeting.name:
                raise Unproven("it wants to speak to another member")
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
    """Raises Unavailable where nobody answers, Unproven where it is another one, VersionMismatch."""
    try:
        async with asyncio.timeout(_GREETING_S):
            raw = await session.ws_connect(
                address, max_msg_size=_FRAME_MAX, timeout=aiohttp.ClientWSTimeout(ws_close=1.0)
            )
    except (TimeoutError, aiohttp.ClientError, OSError) as error:
        raise Unavailable(f"{to.url}: {why_no_answer(error)}") from error
    try:
        yield await _introduce(raw, identity, to, purpose)
    finally:
        await raw.close()


async def _introduce(raw: aiohttp.ClientWebSocketResponse, identity: Identity, to: Peer, purpose: Purpose) -> Sealed:
    _watch(raw.get_extra_info("socket"))
    try:
        async with asyncio.timeout(_GREETING_S):
            greeting = decode_greeting(await raw.receive_bytes())
            require_protocol(_OTHER, greeting.protocol)
            if greeting.name != to.folder:
                raise Unproven(
                    f"{to.url} has not the data directory of namenode {to.id}: remove that, and add this one"
                )
            hello = Hello(identity.chance.randbytes(NONCE_BYTES), identity.own, to.folder, protocol=PROTOCOL_VERSION)
            secret = Secret(identity.keys()[0], purpose, greeting, hello)
            await raw.send_bytes(encode(msgspec.structs.replace(hello, proof=secret.proof("connects"))))
            secret.require("answers", await raw.receive_bytes())
    except (TimeoutError, TypeError, *UNDECODABLE, ConnectionError, aiohttp.ClientError) as error:
        raise Unavailable(f"{to.url} does not say who it is: {error}") from error
    return Sealed(raw, to, secret.seal("connects"), secret.seal("answers"))


def _watch(connection: socket.socket | None) -> None:
    if connection is not None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _UNHEARD_MS)
