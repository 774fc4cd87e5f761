"""The network between the simulated hosts: connections that take their time, are cut, and come to an end.

A connection keeps the order of what is written to it. What is cut keeps what is sent until it is whole again, as TCP
does by sending anew; who ends without a word leaves the others waiting.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import socket
import zlib
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, Final

from tests.simulation.harness.loop import SimulatedLoop
from tests.simulation.harness.processes import CURRENT, Process

_HIGH_BYTES: Final = 256 << 10
"""On its way, before the writer is told to pause."""
_GIVE_UP_S: Final = 120.0
"""For a connection to a host that does not answer (tcp(7), tcp_syn_retries)."""
Address = tuple[str, int]


class _Socket:
    """What programs ask of a transport's socket."""

    family = socket.AF_INET

    def fileno(self) -> int:
        return 1 << 20  # of no file: nobody can read or write past the transport

    def setsockopt(self, *_: object) -> None: ...


class Connected:
    """A socket for `create_connection`; it is connected there."""

    def __init__(self, address: Address) -> None:
        self.address = address


class Network:
    """`delay_s`: the longest time on the way that is usual."""

    def __init__(self, loop: SimulatedLoop, chance: random.Random) -> None:
        self.loop = loop
        self.chance = chance
        self.delay_s = 1e-3
        self.digest = 0
        """Of all that has arrived, and when."""
        self._listeners: dict[Address, Listener] = {}
        self._cuts: set[tuple[str, str]] = set()
        """From one address to another."""
        self._transports: list[Transport] = []
        self.numbers = itertools.count()
        """Of transports."""

    def cut(self, source: Process, target: Process) -> None:
        """Nothing comes that way any more; the other way is another cut."""
        self._cuts.add((source.ip, target.ip))

    def mend(self) -> None:
        """All cuts."""
        self._cuts.clear()
        for transport in list(self._transports):
            transport.deliver()

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self._cuts

    def lose(self, process: Process, *, silently: bool) -> None:
        """The process has ended: its connections are reset, or, where its host has ended, never heard of again."""
        self._listeners = {key: one for key, one in self._listeners.items() if one.process is not process}
        for transport in [one for one in self._transports if one.process is process]:
            if not silently:
                transport.peer.reset_soon()
            self._transports.remove(transport)

    def host_answers(self, process: Process) -> None:
        """Its host is there, and knows nothing of connections to what ran there before."""
        for transport in list(self._transports):
            if transport.peer.process.ip == process.ip and not transport.peer.process.is_alive:
                transport.reset_soon()

    def reset(self, process: Process) -> None:
        """One of its connections, by chance."""
        if own := [one for one in self._transports if one.process is process]:
            chosen = self.chance.choice(own)
            chosen.reset_soon()
            chosen.peer.reset_soon()

    def reset_between(self, one: Process, other: Process) -> None:
        """All of their connections."""
        for transport in self._transports:
            if transport.process is one and transport.peer.process is other:
                transport.reset_soon()
                transport.peer.reset_soon()

    def listen(self, factory: Callable[[], asyncio.BaseProtocol], port: int) -> Listener:
        process = CURRENT.get()
        listener = Listener(self, (process.ip, port), factory)
        self._listeners[listener.address] = listener
        return listener

    def close(self, listener: Listener) -> None:
        if self._listeners.get(listener.address) is listener:
            del self._listeners[listener.address]

    async def connect(self, factory: Callable[[], asyncio.BaseProtocol], address: Address) -> Transport:
        """Raises ConnectionRefusedError where the process does not listen, TimeoutError where the host is away."""
        source = CURRENT.get()
        give_up_s = self.loop.now_s + _GIVE_UP_S
        await asyncio.sleep(self.one_way_s() * 2)
        while self.is_cut(source.ip, address[0]) or self.is_cut(address[0], source.ip):
            if self.loop.now_s > give_up_s:
                raise TimeoutError(110, f"{address[0]} does not answer")
            await asyncio.sleep(1)
        listener = self._listeners.get(address)
        if listener is None:
            raise ConnectionRefusedError(111, f"nobody listens on {address[0]}:{address[1]}")
        ours = Transport(self, source, copy_context(), (source.ip, 0), address)
        theirs = Transport(self, listener.process, listener.context.copy(), address, (source.ip, 0))
        ours.peer, theirs.peer = theirs, ours
        self._transports += [ours, theirs]
        ours.begin(factory())
        theirs.context.run(lambda: theirs.begin(listener.factory()))
        return ours

    def note(self, transport: Transport, data: bytes) -> None:
        when, where = hash(self.loop.now_s), transport.number
        self.digest = zlib.crc32(data, self.digest ^ (when + where) & 0xFFFFFFFF)

    def forget(self, transport: Transport) -> None:
        if transport in self._transports:
            self._transports.remove(transport)

    def one_way_s(self) -> float:
        """Mostly short, and sometimes many times that."""
        return self.delay_s * (self.chance.random() if self.chance.random() < 0.95 else 20 * self.chance.random())


class Listener(asyncio.AbstractServer):
    def __init__(self, network: Network, address: Address, factory: Callable[[], asyncio.BaseProtocol]) -> None:
        self._network = network
        self.address = address
        self.factory = factory
        self.context = copy_context()
        self.process = CURRENT.get()
        self.sockets: list[object] = []

    def close(self) -> None:
        self._network.close(self)

    async def wait_closed(self) -> None: ...

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._network.loop

    def is_serving(self) -> bool:
        return True

    async def start_serving(self) -> None: ...

    async def serve_forever(self) -> None: ...


class Transport(asyncio.Transport):
    """One end of a connection."""

    peer: Transport

    def __init__(self, network: Network, process: Process, context: Context, own: Address, other: Address) -> None:
        super().__init__({"socket": _Socket(), "sockname": own, "peername": other})
        self.process = process
        self.number = next(network.numbers)
        self.context = context
        self._network = network
        self._loop = network.loop
        self._protocol: Any = None
        self._arriving: deque[tuple[float, bytes | None]] = deque()
        """When, and what; None is the end."""
        self._on_way = 0
        """Bytes that were written here and have not arrived."""
        self._paused = False
        """The protocol reads nothing."""
        self._told_to_pause = False
        self._closing = False
        self._lost = False

    def begin(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol
        self._protocol.connection_made(self)

    # What arrives.

    def arrive(self, data: bytes | None) -> None:
        """Called by the other end, as it writes."""
        when = max(self._loop.now_s + self._network.one_way_s(), self._arriving[-1][0] if self._arriving else 0.0)
        self._arriving.append((when, data))
        self._loop.call_at(when, self.deliver, context=self.context)

    def deliver(self) -> None:
        """What is due, and can come and be taken."""
        while self._arriving and not self._paused and not self._lost:
            when, data = self._arriving[0]
            if when > self._loop.now_s or self._network.is_cut(self.peer.process.ip, self.process.ip):
                return
            self._arriving.popleft()
            if data is None:
                self._end()
                return
            self._network.note(self, data)
            self.peer.has_arrived(len(data))
            if not self._closing:
                self._receive(data)

    def _receive(self, data: bytes) -> None:
        if not isinstance(self._protocol, asyncio.BufferedProtocol):
            self._protocol.data_received(data)
            return
        while data and not self._lost:
            buffer: Any = self._protocol.get_buffer(len(data))
            count = min(len(buffer), len(data))
            buffer[:count] = data[:count]
            self._protocol.buffer_updated(count)
            data = data[count:]

    def _end(self) -> None:
        if not self._closing and not self._protocol.eof_received():
            self.close()

    def has_arrived(self, count: int) -> None:
        self._on_way -= count
        if self._told_to_pause and self._on_way <= _HIGH_BYTES // 4 and not self._lost:
            self._told_to_pause = False
            self._loop.call_soon(self._protocol.resume_writing, context=self.context)

    # What the protocol calls.

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._lost or self._closing or not data or not self.process.is_alive:
            return
        whole = bytes(data)
        self._on_way += len(whole)
        cut = self._network.chance.randrange(1, len(whole)) if len(whole) > 1 else 1
        for piece in (whole[:cut], whole[cut:]) if self._network.chance.random() < 0.1 else (whole,):
            if piece:
                self.peer.arrive(piece)
        if self._on_way > _HIGH_BYTES and not self._told_to_pause:
            self._told_to_pause = True
            self._protocol.pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def write_eof(self) -> None:
        self.peer.arrive(None)

    def can_write_eof(self) -> bool:
        return True

    def get_write_buffer_size(self) -> int:
        return self._on_way

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return _HIGH_BYTES // 4, _HIGH_BYTES

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def pause_reading(self) -> None:
        self._paused = True

    def resume_reading(self) -> None:
        self._paused = False
        if self._arriving:
            self._loop.call_soon(self.deliver, context=self.context)

    def is_reading(self) -> bool:
        return not self._paused and not self._closing

    def get_protocol(self) -> asyncio.BaseProtocol:
        protocol: asyncio.BaseProtocol = self._protocol
        return protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._closing

    def close(self) -> None:
        if not self._closing:
            self.peer.arrive(None)
            self._lose(None)

    def abort(self) -> None:
        if not self._closing:
            self.peer.reset_soon()
            self._lose(None)

    def reset_soon(self) -> None:
        """The other end is gone, and its host says so, if it can."""
        self._loop.call_later(self._network.one_way_s(), self._reset, context=self.context)

    def _reset(self) -> None:
        if not self._closing:
            self._lose(ConnectionResetError(104, "Connection reset by peer"))

    def _lose(self, error: Exception | None) -> None:
        self._closing = True
        self._network.forget(self)
        self._loop.call_soon(self._tell, error, context=self.context)

    def _tell(self, error: Exception | None) -> None:
        self._lost = True
        self._protocol.connection_lost(error)
