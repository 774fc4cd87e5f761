"""A minimal replicated log in Python and aiohttp: the upper bound for a group of namenodes on this machine.

The leader sends the queued request bodies to the followers, syncs them to a file, and answers once one follower has
synced too. There are no names, store, checksums, elections or threads. Run as a program, this module is one member.
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from itertools import count
from pathlib import Path
from typing import Final

import uvloop
from aiohttp import web

from bench.groups import VALUE
from bench.load import Address, request
from dfslib.runtime.checkout import command_of
from tests.cluster.harness.real_cluster import free_ports

_HOST: Final = "127.0.0.1"
_RING_BYTES: Final = 1 << 20
_LENGTH_BYTES: Final = 4


class BareGroup:
    def __init__(self, folder: Path, members: int = 3) -> None:
        self._port, *others = free_ports(members)
        self._processes: list[subprocess.Popen[bytes]] = []
        for ports in [*([port] for port in others), [self._port, *others]]:
            command = [*command_of(__name__), str(folder / f"bare{ports[0]}"), *map(str, ports)]
            process = subprocess.Popen(command, stdout=subprocess.PIPE)
            self._processes.append(process)
            assert process.stdout is not None
            process.stdout.readline()  # wait until it listens

    def address(self) -> Address:
        return Address(_HOST, self._port)

    def put(self) -> bytes:
        return request("PUT", "/", VALUE)

    def close(self) -> None:
        for process in reversed(self._processes):
            with process:
                process.kill()


class Ring:
    """A preallocated circular file, so that a sync writes no file system metadata."""

    def __init__(self, path: Path) -> None:
        path.write_bytes(bytes(2 * _RING_BYTES))
        self._file = os.open(path, os.O_WRONLY)
        self._at = 0
        os.fsync(self._file)

    def sync(self, data: bytes) -> None:
        self._at = (self._at + os.pwrite(self._file, data, self._at)) % _RING_BYTES
        os.fdatasync(self._file)


def _follow(ring: Ring, port: int) -> None:
    with socket.create_server((_HOST, port)) as server:
        print(flush=True)
        leader, _ = server.accept()
    leader.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    batches = leader.makefile("rb")
    while length := batches.read(_LENGTH_BYTES):
        ring.sync(batches.read(int.from_bytes(length)))
        leader.send(b".")


async def _lead(ring: Ring, port: int, others: list[int]) -> None:
    waiting: asyncio.Queue[tuple[bytes, asyncio.Event]] = asyncio.Queue()
    synced: asyncio.Queue[int] = asyncio.Queue()
    """Batch numbers, once for each follower that has synced the batch."""

    async def put(incoming: web.Request) -> web.Response:
        is_committed = asyncio.Event()
        waiting.put_nowait((await incoming.read(), is_committed))
        await is_committed.wait()
        return web.Response()

    async def read_acknowledgements(follower: asyncio.StreamReader) -> None:
        for number in count():
            await follower.readexactly(1)
            synced.put_nowait(number)

    followers = [await asyncio.open_connection(_HOST, other) for other in others]
    app = web.Application()
    app.add_routes([web.put("/", put)])
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, _HOST, port).start()
    print(flush=True)
    async with asyncio.TaskGroup() as tasks:
        for reader, _ in followers:
            tasks.create_task(read_acknowledgements(reader))
        for number in count():
            batch = [await waiting.get(), *(waiting.get_nowait() for _ in range(waiting.qsize()))]
            data = b"".join(body for body, _ in batch)
            for _, writer in followers:
                writer.write(len(data).to_bytes(_LENGTH_BYTES) + data)
            ring.sync(data)
            while await synced.get() < number:
                pass
            for _, is_committed in batch:
                is_committed.set()


if __name__ == "__main__":
    _port, *_others = map(int, sys.argv[2:])
    if _others:
        uvloop.run(_lead(Ring(Path(sys.argv[1])), _port, _others))
    else:
        _follow(Ring(Path(sys.argv[1])), _port)
