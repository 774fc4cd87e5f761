"""Baselines without DFS: plain files, LMDB, and a minimal aiohttp file server."""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import lmdb

from tests.cluster.harness.real_cluster import wait_until

_SERVER = """
import sys
from aiohttp import web
async def get(request):
    return web.FileResponse(sys.argv[2] + request.path)
app = web.Application()
app.add_routes([web.get("/{name:.*}", get)])
web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]), access_log=None, print=None)
"""


def write_files(folder: Path, names: list[str], block: bytes, count: int) -> None:
    """Write and fsync each file in turn, with `block` repeated `count` times, and then fsync the directory."""
    for name in names:
        with (folder / name).open("wb", buffering=0) as file:
            for _ in range(count):
                file.write(block)
            os.fsync(file.fileno())
    descriptor = os.open(folder, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def lmdb_commits(folder: Path, commits: int, group: int) -> None:
    """Run durable commits that each hold `group` changes. A change is 8 records, as in the namespace."""
    with lmdb.open(str(folder), map_size=1 << 30) as env:
        for number in range(commits):
            with env.begin(write=True) as txn:
                for record in range(group * 8):
                    txn.put(b"%08d-%d" % (number, record), b"x" * 60)


def lmdb_gets(folder: Path, count: int) -> None:
    """Run `count` read transactions of 3 records each, as a stat does."""
    with lmdb.open(str(folder), map_size=1 << 30) as env:
        for number in range(count):
            with env.begin() as txn:
                for record in range(3):
                    txn.get(b"%08d-%d" % (number % 100, record))


def _listens(port: int) -> bool:
    with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


@contextlib.contextmanager
def file_server(folder: Path) -> Iterator[str]:
    """Serve a directory with aiohttp's FileResponse in another process, and yield the URL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with subprocess.Popen([sys.executable, "-c", _SERVER, str(port), str(folder)]) as process:
        try:
            wait_until(partial(_listens, port), "the bare server answers")
            yield f"http://127.0.0.1:{port}"
        finally:
            process.terminate()
