"""A port on which a server speaks HTTPS, and nothing else: who sends plain HTTP there is told so.

The event loop's own servers would end his connection without a word, and give everybody a minute for the greeting, in
which nobody counts the connection (connections.py).
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable
from typing import Final

from dfslib.runtime.listeners import open_listeners
from dfslib.runtime.logs import event
from dfslib.runtime.rates import Rate, payer_at
from dfslib.wire.servers import NEEDS_TLS, SPEAKS_HTTPS

log = logging.getLogger("dfs.server")
audit = logging.getLogger("dfs.audit")

_GREETING_S: Final = 10.0
"""Until both sides have agreed on their keys: two ways over the network, and some milliseconds of work."""
_GREETINGS_MAX: Final = 512
"""Where more are under way, the one that has begun first gives way."""
_WAITING_MAX: Final = 64
"""Connections of one address that wait for their turn, so that they leave room for others'. A browser has six."""
_WAIT_S: Final = 5.0
_TELL_EVERY_S: Final = 60.0
_PAUSE_S: Final = 1.0
"""Where the process has no descriptor left for a connection."""
_HANDSHAKE: Final = b"\x16"
"""What TLS begins with (RFC 8446, 5.1)."""
_HEAD: Final = b"H"
"""The one method that begins so has no body in its answer."""
_SAID: Final = f"This server {SPEAKS_HTTPS}\n".encode()
_ANSWER: Final = (
    f"HTTP/1.1 {NEEDS_TLS} {NEEDS_TLS.phrase}\r\nUpgrade: TLS/1.2, HTTP/1.1\r\nConnection: close\r\n"
    f"Content-Type: text/plain\r\nContent-Length: {len(_SAID)}\r\n\r\n"
).encode()


class TlsSite:
    """Accepts TLS connections, and gives each to a new `protocol`."""

    def __init__(
        self,
        protocol: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        context: ssl.SSLContext,
        backlog: int,
        most: float = 0.0,
    ) -> None:
        """`most`: new connections per second and address; 0 for no limit."""
        self._protocol = protocol
        self._host, self._port, self._context, self._size = host, port, context, backlog
        monotonic = asyncio.get_running_loop().time
        self._rate, self._lines = Rate(most, monotonic), Rate(1 / _TELL_EVERY_S, monotonic, burst_s=0.0)
        self._patience_s = min(_WAIT_S, _WAITING_MAX / most) if most else 0.0
        self._listening: list[asyncio.Task[None]] = []
        self._greetings: dict[asyncio.Task[None], None] = {}

    async def start(self, *, is_confined: bool = False) -> None:
        """Raises OSError. `is_confined`: see `open_listeners`."""
        listeners = await open_listeners(self._host, self._port, self._size, is_confined=is_confined)
        self._listening = [asyncio.create_task(self._accept(listener), name="accept") for listener in listeners]

    async def stop(self) -> None:
        tasks = [*self._listening, *self._greetings]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listener:
            while True:
                try:
                    connection, address = await loop.sock_accept(listener)
                except ConnectionError:  # it has gone already
                    continue
                except OSError as error:
                    log.warning(event("no connection can be taken", reason=error.strerror))
                    await asyncio.sleep(_PAUSE_S)
                    continue
                payer = payer_at(address[0])
                wait_s = self._rate.take(payer, 1, self._patience_s)
                if wait_s > self._patience_s:
                    connection.close()
                    if self._lines.take(payer, 1, 0.0) <= 0:
                        audit.info(event("limit reached", who=payer, limit="connections"))
                    await asyncio.sleep(0)
                    continue
                connection.setblocking(False)
                if len(self._greetings) >= _GREETINGS_MAX:
                    oldest = next(iter(self._greetings))
                    del self._greetings[oldest]
                    oldest.cancel()
                greeting = loop.create_task(self._greet(connection, wait_s), name="greeting")
                self._greetings[greeting] = None
                greeting.add_done_callback(lambda done: self._greetings.pop(done, None))
                await asyncio.sleep(0)  # else nobody else has a turn as long as more are waiting

    async def _greet(self, connection: socket.socket, wait_s: float) -> None:
        """Until the connection is the server's, or is closed. It has to wait first if `wait_s` is above 0."""
        try:
            async with asyncio.timeout(_GREETING_S):
                if await _speaks_tls(connection, wait_s):
                    # From here on it belongs to the event loop, which closes it where this fails.
                    loop = asyncio.get_running_loop()
                    await loop.connect_accepted_socket(self._protocol, connection, ssl=self._context)
        except OSError as error:  # also TimeoutError and ssl.SSLError: strangers, and clients that do not believe us
            log.debug(event("no TLS", reason=str(error) or type(error).__name__))


async def _speaks_tls(connection: socket.socket, wait_s: float) -> bool:
    """Else the connection was answered, and is closed, as it is where this raises anything."""
    try:
        if wait_s > 0:
            await asyncio.sleep(wait_s)
        first = await _first_byte(connection)
        if first == _HANDSHAKE:
            return True
        if first:
            await _answer(connection, _ANSWER if first == _HEAD else _ANSWER + _SAID)
    except BaseException:
        connection.close()
        raise
    connection.close()
    return False


async def _first_byte(connection: socket.socket) -> bytes:
    """What the other side begins with, left where it is; nothing where it says nothing."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(connection, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(connection)
    return connection.recv(1, socket.MSG_PEEK)


async def _answer(connection: socket.socket, answer: bytes) -> None:
    """What he still sends is read: else his system would drop the answer with the connection."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connection, answer)
    connection.shutdown(socket.SHUT_WR)
    while await loop.sock_recv(connection, 1 << 16):
        pass
