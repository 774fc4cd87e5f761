"""Messages between members: one connection from each to each other, over which only who opened it speaks.

Messages may be lost, where there is no connection or it breaks off; whoever sends them goes by what is answered. Nobody
waits for a member that hangs.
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
from dfslib.namenode.log.raft.members import Peer
from dfslib.namenode.log.raft.messages import AnyMessage, Append
from dfslib.namenode.log.raft.sockets import PIECE_BYTES, Identity, Sealed, accept, connect
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire import routes
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.group")

_AGAIN_S: Final = 0.1
"""Before the next attempt to connect: a member that has just started is needed for an election."""
_WAITING_MAX: Final = 512
"""Messages to a member that does not take them; the oldest are lost then."""
_MESSAGE_MAX: Final = 512 << 20
"""More than a commit has (group/commits.py)."""
_LAST_MESSAGES_S: Final = 0.2
_REST_S: Final = 0.01
"""Entries that nobody waits for go this much later, several together: so they cost a fraction, here and there."""
_WHOLE, _PART, _LAST_PART = 0, 1, 2

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[AnyMessage]).decode

Receive = Callable[[Peer, Sequence[AnyMessage]], None]


class Connections:
    """`receive` is told who has said something."""

    def __init__(self, identity: Identity, receive: Receive) -> None:
        self._identity = identity
        self._receive = receive
        self._session: PeerSession | None = None
        self._tasks = Tasks()
        self._running: set[asyncio.Task[None]] = set()
        self._members: Sequence[Peer] = ()
        self._lines: dict[str, _Line] = {}
        self._heard: dict[str, Sealed] = {}
        """The connection over which each speaks."""

    def open(self, session: PeerSession) -> None:
        self._session = session

    async def close(self) -> None:
        """What was sent before still goes, where it can at once."""
        self._session = None
        for line in self._lines.values():
            line.finish()
        if self._running:
            await asyncio.wait(self._running, timeout=_LAST_MESSAGES_S)
        await self._tasks.close()
        for sealed in list(self._heard.values()):
            await sealed.close()

    def speak_to(self, members: Sequence[Peer]) -> None:
        """Have connections to these, and to whoever speaks to this one: it may lead a group that is not known yet."""
        self._members = members
        self._connect()

    def peer_named(self, name: str) -> Peer | None:
        """As it says itself, where it does."""
        heard = self._heard.get(name)
        return heard.peer if heard is not None else next((one for one in self._members if one.folder == name), None)

    def hears(self, name: str) -> bool:
        """Whether a connection is open over which it speaks. One from a host that is lost stays so for a while."""
        return name in self._heard

    @property
    def hears_anybody(self) -> bool:
        return bool(self._heard)

    def _connect(self) -> None:
        own = self._identity.own.folder
        names = {*(one.folder for one in self._members), *self._heard} - {own}
        for name in [name for name in self._lines if name not in names]:
            self._lines.pop(name).finish()
        for name in names:
            peer = self.peer_named(name)
            if peer is None or self._session is None:
                continue
            if name in self._lines:
                self._lines[name].peer = peer
                continue
            line = self._lines[name] = _Line(peer)
            task = self._tasks.spawn(line.run(self._session, self._identity), f"messages to namenode {peer.id}")
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    def send(self, message: AnyMessage, *, is_urgent: bool = True) -> None:
        line = self._lines.get(message.receiver)
        if line is not None:
            line.send(message, is_urgent=is_urgent)

    def routes(self) -> list[web.RouteDef]:
        return [web.get(routes.GROUP_MESSAGES, self._listen)]

    async def _listen(self, request: web.Request) -> web.StreamResponse:
        if self._session is None:
            raise Unavailable("this namenode takes no part in its group")
        response, sealed = await accept(request, self._identity, "messages")
        if sealed is None:
            return response
        name = sealed.peer.folder
        if (old := self._heard.pop(name, None)) is not None:
            self._tasks.spawn(old.close(), "close old connection")  # who hangs does not answer that
        self._heard[name] = sealed
        self._connect()
        try:
            await self._hear(sealed)
        except (Unproven, *UNDECODABLE) as error:
            log.warning(event("a namenode is not understood", id=sealed.peer.id, url=sealed.peer.url, reason=error))
        finally:
            if self._heard.get(name) is sealed:
                del self._heard[name]
                self._connect()
            await sealed.close()
        return response

    async def _hear(self, sealed: Sealed) -> None:
        """Raises Unproven, MsgspecError."""
        parts = bytearray()
        while (data := await sealed.receive()) is not None:
            kind, content = data[0], data[1:]
            if kind != _WHOLE:
                parts += content
                if len(parts) > _MESSAGE_MAX:
                    raise Unproven("a message without an end")
                if kind == _PART:
                    continue
                content, parts = memoryview(parts), bytearray()
            messages = _decode(content)
            if any(message.sender != sealed.peer.folder for message in messages):
                raise Unproven("a message in another one's name")
            self._receive(sealed.peer, messages)


class _Line:
    """To one member."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self._signs: deque[AnyMessage] = deque(maxlen=_WAITING_MAX)
        """They do not wait for entries."""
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
            self._signs.append(message)
        if is_urgent:
            self._wake.set()
        elif self._later is None:
            self._later = asyncio.get_running_loop().call_later(_REST_S, self._send_later)

    def _send_later(self) -> None:
        self._later = None
        self._wake.set()

    def finish(self) -> None:
        """End once all is sent."""
        self._is_over = True
        self._wake.set()

    async def run(self, session: PeerSession, identity: Identity) -> None:
        told = ""
        while not self._is_over:
            peer = self.peer
            try:
                address = peer.url.rstrip("/") + routes.GROUP_MESSAGES
                async with connect(session, address, identity, peer, "messages") as sealed:
                    log.debug(event("connected", id=peer.id, url=peer.url))
                    told = ""
                    await self._speak(sealed)
            except DfsError as error:
                if str(error) != told:
                    level = logging.WARNING if isinstance(error, Unproven | VersionMismatch) else logging.INFO
                    log.log(level, event("another namenode is not reached", id=peer.id, reason=error))
                told = str(error)
            await asyncio.sleep(_AGAIN_S)

    async def _speak(self, sealed: Sealed) -> None:
        """Until the connection ends."""
        ending = asyncio.ensure_future(sealed.receive())  # nothing is ever said over it
        ending.add_done_callback(lambda _: self._wake.set())
        self._is_open = True
        try:
            with suppress(ConnectionError):
                while not ending.done() and not (self._is_over and not self._signs):
                    await self._send_all(sealed)
                    await self._wake.wait()
                    self._wake.clear()
        finally:
            self._is_open = False
            self._signs.clear()
            self._appends.clear()
            ending.cancel()
            await asyncio.gather(ending, return_exceptions=True)

    async def _send_all(self, sealed: Sealed) -> None:
        while self._signs or self._appends:
            await self._send_signs(sealed)
            if not self._appends:
                return
            data = memoryview(_encode(self._next_appends()))
            while len(data) > PIECE_BYTES:
                await sealed.send(bytes((_PART,)) + data[:PIECE_BYTES])
                data = data[PIECE_BYTES:]
                await self._send_signs(sealed)
            await sealed.send(bytes((_LAST_PART,)) + data)

    def _next_appends(self) -> Sequence[Append]:
        """The first one, and what goes with it into one piece."""
        taken = [self._appends.popleft()]
        size = _size_of(taken[0])
        while self._appends and (size := size + _size_of(self._appends[0])) <= PIECE_BYTES:
            taken.append(self._appends.popleft())
        return taken

    async def _send_signs(self, sealed: Sealed) -> None:
        if self._signs:
            signs = list(self._signs)
            self._signs.clear()
            await sealed.send(bytes((_WHOLE,)) + _encode(signs))


def _size_of(message: Append) -> int:
    return sum(entry.size for entry in message.entries)
