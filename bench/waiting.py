"""Measure the latency of one client's HEAD requests while another client keeps the namenode busy."""

from __future__ import annotations

import argparse
import asyncio
import http.client
import multiprocessing
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

import aiohttp
import requests
from rich.console import Console
from rich.table import Table

from bench.load import Address
from dfslib.model import ROOT, FileType, InodeId
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import session as wire
from tests.cluster.harness.real_cluster import Cluster, wait_until

ENTRIES = 40_000
EXTENTS = 20_000
LOCKS = 4000
OPENS = 100_000
HEADS = 500
_WINDOW = 256
"""The number of concurrent requests in a session."""
_PAUSE_S = 0.01
_FIRST_BYTE = {"Range": "bytes=0-0"}


@dataclass(frozen=True)
class Wait:
    """The latencies of sequential HEAD requests during one load."""

    load: str
    took_s: float
    median_ms: float
    p99_ms: float
    worst_ms: float


def _probe(address: Address, pipe: Connection) -> None:
    """Send HEAD requests until a message arrives on the pipe, then send back their durations in seconds."""
    took: list[float] = []
    pipe.send(None)
    while not pipe.poll(_PAUSE_S) or not took:
        started = time.perf_counter()
        connection = http.client.HTTPConnection(*address, timeout=120)
        connection.request("HEAD", "/fs/")
        connection.getresponse().read()
        connection.close()
        took.append(time.perf_counter() - started)
    pipe.send(took)


def measure(address: Address, name: str, load: Callable[[], object]) -> Wait:
    here, there = multiprocessing.Pipe()
    # Forked: a new interpreter would not find this module, since the checkout is not in its path.
    prober = multiprocessing.get_context("fork").Process(target=_probe, args=(address, there), daemon=True)
    prober.start()
    there.close()  # so that recv() fails if the prober dies
    here.recv()  # wait until it has started
    started = time.perf_counter()
    load()
    seconds = time.perf_counter() - started
    here.send(None)
    took: list[float] = here.recv()
    prober.join()
    p99_s = sorted(took)[len(took) * 99 // 100]
    wait = Wait(name, seconds, statistics.median(took) * 1e3, p99_s * 1e3, max(took) * 1e3)
    print(f"{name}: {wait.took_s:.1f} s, HEAD {wait.median_ms:.1f} ms, at worst {wait.worst_ms:.0f} ms", flush=True)
    return wait


def session(url: str, operations: Sequence[wire.Operation], *, ahead: int = _WINDOW) -> wire.Answer:
    """Run the operations in a mount session, `ahead` at a time, and return the last answer."""

    async def run() -> wire.Answer:
        async with aiohttp.ClientSession() as http, http.ws_connect(f"{url}session", max_msg_size=0) as socket:
            hello = wire.Hello(PROTOCOL_VERSION, "bench", "")
            await socket.send_bytes(wire.encode(hello))
            answers = 0
            last: wire.Answer | None = None

            async def take(until: int) -> None:
                nonlocal answers, last
                while answers < until:
                    message = wire.decode_from_namenode(await socket.receive_bytes())
                    if isinstance(message, wire.Answer | wire.Failure):
                        assert isinstance(message, wire.Answer), message
                        answers, last = answers + 1, message

            for number, operation in enumerate(operations, 1):
                await socket.send_bytes(wire.encode(wire.Request(number, operation)))
                await take(number - ahead)
            await take(len(operations))
            assert last is not None
            return last

    return asyncio.run(run())


def _create(url: str, name: bytes, kind: FileType) -> InodeId:
    result = session(url, [wire.Create(ROOT, name, kind, 0o755, 0, 0)]).result
    assert isinstance(result, wire.Attributes)
    return result.attr.ino


def _send_incomplete_headers(address: Address) -> None:
    with ExitStack() as held:
        for _ in range(HEADS):
            connection = held.enter_context(socket.create_connection(address))
            connection.sendall(b"GET /fs/ HTTP/1.1\r\n")
        time.sleep(1)


def loads(url: str, entries: int) -> Iterator[tuple[str, Callable[[], object]]]:
    """Yield (name, function) for each workload that keeps the namenode busy. Later ones may use earlier ones' files."""

    def get(path: str) -> Callable[[], object]:
        return lambda: requests.get(url + path, timeout=300).content

    def delete() -> None:
        """Delete the tree, and wait until the namenode has finished in the background."""
        requests.delete(f"{url}fs/waiting?recursive=true", timeout=300).raise_for_status()
        wait_until(lambda: count_files() <= others, "the files are deleted", 600, 0.2)

    def count_files() -> int:
        return int(requests.get(f"{url}cluster/df", timeout=300).json()["files"])

    others = count_files()
    yield "nothing", lambda: time.sleep(3)
    directory = _create(url, b"waiting", FileType.DIRECTORY)
    files = [wire.Create(directory, b"%06d" % number, FileType.FILE, 0o644, 0, 0) for number in range(entries)]
    yield f"{entries:,} files created by a mount", lambda: session(url, files)
    yield f"a listing of {entries:,} entries", get("fs/waiting")
    yield "a page of 10,000 entries", get("fs/waiting?limit=10000")
    yield "fsck", get("cluster/fsck")
    yield "their recursive deletion", delete
    ino = _create(url, b"pieces", FileType.FILE)
    writes = [
        wire.Write(ino, [wire.Piece(2 * (start + number), b"x") for number in range(1000)], False, True)
        for start in range(0, EXTENTS, 1000)
    ]
    yield f"a file of {EXTENTS:,} extents written", lambda: session(url, writes, ahead=1)
    yield "its layout", lambda: requests.get(f"{url}fs/pieces", headers=_FIRST_BYTE, timeout=300).raise_for_status()
    locks = [wire.SetLock(ino, number, 1, 2 * number, 2 * number) for number in range(LOCKS)]
    yield f"{LOCKS:,} locks on a file", lambda: session(url, locks)
    yield f"{OPENS:,} requests pipelined", lambda: session(url, [wire.Open(ROOT)] * OPENS, ahead=OPENS // 10)
    yield f"{HEADS} requests with incomplete headers", lambda: _send_incomplete_headers(Address.of(url))


def run(cluster: Cluster, entries: int = ENTRIES) -> list[Wait]:
    return [measure(Address.of(cluster.url), name, load) for name, load in loads(cluster.url, entries)]


def table(waits: Sequence[Wait]) -> Table:
    made = Table("load", "s", "HEAD, ms", "p99, ms", "at worst, ms")
    for wait in waits:
        made.add_row(wait.load, *(f"{one:.1f}" for one in (wait.took_s, wait.median_ms, wait.p99_ms, wait.worst_ms)))
    return made


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.waiting", description=__doc__)
    parser.add_argument("--entries", type=int, default=ENTRIES, help="number of files (default: 40000)")
    entries = parser.parse_args().entries
    with tempfile.TemporaryDirectory(prefix="bench-") as name:
        cluster = Cluster(Path(name), 3)
        try:
            cluster.start()
            waits = run(cluster, entries)
        finally:
            cluster.stop()
    Console(width=140).print(table(waits))


if __name__ == "__main__":
    main()
