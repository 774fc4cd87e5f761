"""The transport of Raft messages: each member opens a one-way connection to every other.

Messages are dropped while there is no connection; Raft resends what is not acknowledged. Sending never waits for a
member that hangs.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from dfslib.errors import DfsError, Unavailable, Unproven, VersionMismatch
from dfslib.namenode.replication.raft.members import Peer
from dfslib.namenode.replication.raft.messages import AnyMessage, Append
from dfslib.namenode.replication.raft.sockets import PIECE_BYTES, Identity, Sealed, accept, connect
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire import routes
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.group")

_RETRY_S: Final = 0.1
"""The delay between connection attempts. It is short, because an election may need a member that has just started."""
_WAITING_MAX: Final = 512
"""The queue length for a member that does not read. Beyond it, the oldest messages are dropped."""
_MESSAGE_MAX: Final = 512 << 20
"""More than the largest commit (../encoding.py)."""
_LAST_MESSAGES_S: Final = 0.2
_BATCH_DELAY_S: Final = 0.01
"""Entries for a follower outside the fastest majority are batched for this long, which saves CPU at both ends."""
_WHOLE, _PART, _LAST_PART = 0, 1, 2

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[AnyMessage]).decode

Receive = Callable[[Peer, Sequence[AnyMessage]], None]


class Connections:
    """This member's connections to the other Raft members.

    `receive` is called with each incoming batch of messages and its sender.
    """

    def __init__(self, identity: Identity, receive: Receive) -> None:
        self._identity = identity
        self._receive = receive
        self._session: PeerSession | None = None
        self._tasks = Tasks()
        self._running: set[asyncio.Task[None]] = set()
        self._members: Sequence[Peer] = ()
        self._outgoing: dict[str, _Outgoing] = {}
        self._incoming: dict[str, Sealed] = {}
        """The incoming connections, by member name."""

    def open(self, session: PeerSession) -> None:
        self._session = session

    async def close(self) -> None:
        """Close all connections, after a short wait for queued messages."""
        self._session = None
        for outgoing in self._outgoing.values():
            outgoing.finish()
        if self._running:
            await asyncio.wait(self._running, timeout=_LAST_MESSAGES_S)
        await self._tasks.close()
        for sealed in list(self._incoming.values()):
            await sealed.close()

    def set_members(self, members: Sequence[Peer]) -> None:
        """Set the members to keep connections to.

        Any other member that connects also gets one, because it may lead a group that is not yet known here.
        """
        self._members = members
        self._connect()

    def peer_named(self, name: str) -> Peer | None:
        """Return a member's address, preferring the one that it has stated itself."""
        incoming = self._incoming.get(name)
        return (
            incoming.peer if incoming is not None else next((one for one in self._members if one.folder == name), None)
        )

    def is_connected_to(self, name: str) -> bool:
        """Return whether a connection from this member is open. One from a lost host stays open for a while."""
        return name in self._incoming

    @property
    def has_connections(self) -> bool:
        return bool(self._incoming)

    def _connect(self) -> None:
        own = self._identity.own.folder
        names = {*(one.folder for one in self._members), *self._incoming} - {own}
        for name in [name for name in self._outgoing if name not in names]:
            self._outgoing.pop(name).finish()
        for name in names:
            peer = self.peer_named(name)
            if peer is None or self._session is None:
                continue
            if name in self._outgoing:
                self._outgoing[name].peer = peer
                continue
            outgoing = self._outgoing[name] = _Outgoing(peer)
            task = self._tasks.spawn(outgoing.run(self._session, self._identity), f"messages to namenode {peer.id}")
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    def send(self, message: AnyMessage, *, is_urgent: bool = True) -> None:
        outgoing = self._outgoing.get(message.receiver)
        if outgoing is not None:
            outgoing.send(message, is_urgent=is_urgent)

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.GROUP_MESSAGES, self._listen)]

    async def _listen(self, request: web.Request) -> web.StreamResponse:
        if self._session is None:
            raise Unavailable("this namenode is not connected to its group")
        response, sealed = await accept(request, self._identity, "messages")
        if sealed is None:
            return response
        name = sealed.peer.folder
        if (old := self._incoming.pop(name, None)) is not None:
            self._tasks.spawn(old.close(), "close old connection")  # closing may wait for a peer that hangs
        self._incoming[name] = sealed
        self._connect()
        try:
            await self._read_messages(sealed)
        except (Unproven, *UNDECODABLE) as error:
            log.warning(event("invalid message from a namenode", id=sealed.peer.id, url=sealed.peer.url, reason=error))
        finally:
            if self._incoming.get(name) is sealed:
                del self._incoming[name]
                self._connect()
            await sealed.close()
        return response

    async def _read_messages(self, sealed: Sealed) -> None:
        """Deliver incoming messages until the connection closes. Raises Unproven or MsgspecError."""
        parts = bytearray()
        while (data := await sealed.receive()) is not None:
            kind, content = data[0], data[1:]
            if kind != _WHOLE:
                parts += content
                if len(parts) > _MESSAGE_MAX:
                    raise Unproven("the message is too large")
                if kind == _PART:
                    continue
                content, parts = memoryview(parts), bytearray()
            messages = _decode(content)
            if any(message.sender != sealed.peer.folder for message in messages):
                raise Unproven("the message names a different sender")
            self._receive(sealed.peer, messages)


class _Outgoing:
    """The outgoing connection to one member, with its queues."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self._control: deque[AnyMessage] = deque(maxlen=_WAITING_MAX)
        """Messages without entries. They overtake the appends."""
        self._appends: deque[Append] = deque(maxlen=_WAITING_MAX)
        self._wake = asyncio.Event()
        self._is_open = False
        self._is_over = False
        self._later: asyncio.TimerHandle | None = None

    def send(self, message: AnyMessage, *, is_urgent: bool) -> None:
        if not self._is_open:
            return
        if isinstance(message, Append):
            self._appends.append(message)
        else:
            self._control.append(message)
        if is_urgent:
            self._wake.set()
        elif self._later is None:
            self._later = asyncio.get_running_loop().call_later(_BATCH_DELAY_S, self._send_later)

    def _send_later(self) -> None:
        self._later = None
        self._wake.set()

    def finish(self) -> None:
        """Stop once the queued control messages are sent."""
        self._is_over = True
        self._wake.set()

    async def run(self, session: PeerSession, identity: Identity) -> None:
        last_error = ""
        while not self._is_over:
            peer = self.peer
            try:
                address = peer.url.rstrip("/") + routes.GROUP_MESSAGES
                async with connect(session, address, identity, peer, "messages") as sealed:
                    log.debug(event("connected", id=peer.id, url=peer.url))
                    last_error = ""
                    await self._write_messages(sealed)
            except DfsError as error:
                if str(error) != last_error:
                    level = logging.WARNING if isinstance(error, Unproven | VersionMismatch) else logging.INFO
                    log.log(level, event("cannot reach namenode", id=peer.id, reason=error))
                last_error = str(error)
            await asyncio.sleep(_RETRY_S)

    async def _write_messages(self, sealed: Sealed) -> None:
        """Send queued messages until the connection closes."""
        ending = asyncio.ensure_future(sealed.receive())  # the peer sends nothing, so this returns on close
        ending.add_done_callback(lambda _: self._wake.set())
        self._is_open = True
        try:
            with suppress(ConnectionError):
                while not ending.done() and not (self._is_over and not self._control):
                    await self._send_all(sealed)
                    await self._wake.wait()
                    self._wake.clear()
        finally:
            self._is_open = False
            self._control.clear()
            self._appends.clear()
            ending.cancel()
            await asyncio.gather(ending, return_exceptions=True)

    async def _send_all(self, sealed: Sealed) -> None:
        while self._control or self._appends:
            await self._send_control(sealed)
            if not self._appends:
                return
            data = memoryview(_encode(self._next_appends()))
            while len(data) > PIECE_BYTES:
                await sealed.send(bytes((_PART,)) + data[:PIECE_BYTES])
                data = data[PIECE_BYTES:]
                await self._send_control(sealed)
            await sealed.send(bytes((_LAST_PART,)) + data)

    def _next_appends(self) -> Sequence[Append]:
        """Dequeue one append, and as many more as fit into the same frame."""
        taken = [self._appends.popleft()]
        size = _size_of(taken[0])
        while self._appends and (size := size + _size_of(self._appends[0])) <= PIECE_BYTES:
            taken.append(self._appends.popleft())
        return taken

    async def _send_control(self, sealed: Sealed) -> None:
        if self._control:
            control = list(self._control)
            self._control.clear()
            await sealed.send(bytes((_WHOLE,)) + _encode(control))


def _size_of(message: Append) -> int:
    return sum(entry.size for entry in message.entries)
