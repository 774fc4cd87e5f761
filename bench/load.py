"""Timers, and a minimal HTTP client for benchmarks. It sends prebuilt requests, so it needs little CPU time."""

from __future__ import annotations

import asyncio
import http.client
import os
import socket
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import uvloop

CHUNK = 1 << 20


class Address(NamedTuple):
    host: str
    port: int

    @classmethod
    def of(cls, url: str) -> Address:
        parts = urlsplit(url)
        return cls(parts.hostname or "127.0.0.1", parts.port or 80)


class FileSystem(NamedTuple):
    """A directory to measure and the processes that serve it, written as NAME=DIRECTORY[:PID,...]."""

    name: str
    folder: Path
    processes: list[int]

    @classmethod
    def parse(cls, text: str) -> FileSystem:
        name, _, rest = text.partition("=")
        folder, _, processes = rest.partition(":")
        return cls(name, Path(folder), [int(one) for one in processes.split(",") if one])


def request(method: str, path: str, body: bytes | None = None, token: str = "") -> bytes:
    length = "" if body is None else f"Content-Length: {len(body)}\r\n"
    authorization = f"Authorization: Bearer {token}\r\n" if token else ""
    return f"{method} {path} HTTP/1.1\r\nHost: bench\r\n{authorization}{length}\r\n".encode() + (body or b"")


class Connections:
    """One client's keep-alive connections, one per address."""

    def __init__(self) -> None:
        self._open: dict[Address, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def send(self, address: Address, message: bytes) -> tuple[int, bytes, bytes]:
        """Send a request, and return the response's status, head and body."""
        if address not in self._open:
            self._open[address] = await asyncio.open_connection(*address, limit=CHUNK)
        reader, writer = self._open[address]
        writer.write(message)
        head = await reader.readuntil(b"\r\n\r\n")
        body = b""
        if not message.startswith(b"HEAD") and (length := _length(head)):
            body = await reader.readexactly(length)
        return int(head[9:12]), head, body

    def close(self) -> None:
        for _, writer in self._open.values():
            writer.close()


def _length(head: bytes) -> int:
    lowered = head.lower()
    start = lowered.find(b"content-length:")
    return 0 if start < 0 else int(lowered[start + 15 : lowered.index(b"\r\n", start)])


def _location(head: bytes) -> str:
    start = head.lower().index(b"location:") + 9
    return head[start : head.index(b"\r\n", start)].strip().decode()


def run(address: Address, messages: Sequence[bytes], clients: int) -> float:
    """Send the requests from `clients` concurrent clients, following redirects, and return the seconds taken.

    Raises RuntimeError if a request fails.
    """
    todo = list(reversed(messages))

    async def client() -> None:
        connections = Connections()
        while todo:
            status, head, body = await connections.send(address, todo.pop())
            if status == 307:
                location = _location(head)
                path = location[location.index("/", 8) :]
                status, head, body = await connections.send(Address.of(location), request("GET", path))
            if status >= 300:
                raise RuntimeError((head + body).decode())
        connections.close()

    async def all_clients() -> float:
        started = time.perf_counter()
        await asyncio.gather(*(client() for _ in range(clients)))
        return time.perf_counter() - started

    return uvloop.run(all_clients())


def put_large(address: Address, path: str, block: bytes, count: int) -> float:
    """Upload `block` repeated `count` times, and return the seconds taken."""
    started = time.perf_counter()
    connection = http.client.HTTPConnection(*address)
    connection.putrequest("PUT", path)
    connection.putheader("Content-Length", str(len(block) * count))
    connection.endheaders()
    for _ in range(count):
        connection.sock.sendall(block)
    answer = connection.getresponse()
    answer.read()
    connection.close()
    if answer.status >= 300:
        raise RuntimeError(f"PUT answered {answer.status}")
    return time.perf_counter() - started


def get_large(url: str, size: int) -> float:
    """Download and discard `size` bytes, and return the seconds taken. Redirects are not followed."""
    parts = urlsplit(url)
    started = time.perf_counter()
    with socket.create_connection(Address.of(url)) as connection:
        connection.sendall(request("GET", f"{parts.path}?{parts.query}".rstrip("?")))
        buffer = bytearray(CHUNK)
        received = connection.recv_into(buffer)
        if not buffer.startswith(b"HTTP/1.1 200 "):
            raise RuntimeError(f"GET failed: {bytes(buffer[: min(received, 200)])!r}")
        head_end = buffer.index(b"\r\n\r\n") + 4
        left = size - (received - head_end)
        while left > 0:
            count = connection.recv_into(buffer)
            if not count:
                raise RuntimeError(f"the body ended {left} bytes early")
            left -= count
    return time.perf_counter() - started


def cpu_s(*processes: int) -> float:
    """Return the total CPU seconds that these processes have used so far."""
    fields = [Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split() for process in processes]
    return sum(int(one[11]) + int(one[12]) for one in fields) / os.sysconf("SC_CLK_TCK")


def timed(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started
