"""The most that a namenode does here with aiohttp and our operations, where all else is left out.

It parses the path, runs mkdir or a deferred PUT, and answers with the attributes. It asks for no token, recalls
nothing, keeps no journal, has no datanode follow, and never brings the bytes anywhere. As a program this is one.
"""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from enum import StrEnum
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec
import uvloop
from aiohttp import web

from bench.bare_group import Ring
from bench.load import Address
from dfslib.model import BlockId, Extent, FileType
from dfslib.namenode.files.parsing import answer_change, split_url
from dfslib.namenode.metadata.engine import Txn, Writes
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.create import NewInode, make_root
from dfslib.namenode.operations.contents import Deferred, Put
from dfslib.namenode.operations.names import Create
from dfslib.namenode.operations.operation import Operation
from dfslib.namenode.operations.places import ByPath, file_or_new, name_itself
from dfslib.namenode.store.lmdb_engine import LmdbEngine
from dfslib.namenode.store.write_buffer import WriteBuffer
from dfslib.runtime import serving
from dfslib.runtime.checkout import command_of
from dfslib.runtime.system import SYSTEM
from tests.cluster.real_cluster import free_ports

_HOST: Final = "127.0.0.1"
_DIRECTORY: Final = NewInode(type=FileType.DIRECTORY, mode=0o755)

Transact = Callable[[Callable[[Txn], Any]], Awaitable[Any]]


class Store(StrEnum):
    """`ENGINE`: the namenode's own. `DICT`: one in memory behind a log, without LMDB, checksums, lineage or threads."""

    ENGINE = "engine"
    DICT = "dict"


class BareNamenode:
    def __init__(self, store: Store, folder: Path) -> None:
        (port,) = free_ports(1)
        self.address: Final = Address(_HOST, port)
        command = [*command_of(__name__), store, str(folder / store), str(port)]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE)
        assert self._process.stdout is not None
        if not self._process.stdout.readline():  # it says when it listens
            raise ChildProcessError(f"the bare namenode has ended with status {self._process.wait()}")

    def close(self) -> None:
        with self._process:
            self._process.kill()


class _LoggedDict(dict[bytes, bytes | None]):
    """The transactions of one turn of the event loop share a sync."""

    number: Final = 1

    def __init__(self, path: Path) -> None:
        self._ring = Ring(path)
        self._unsynced: list[Writes] = []
        self._is_synced = asyncio.Event()

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        raise AssertionError("what is new needs no scan")

    async def transact(self, fn: Callable[[Txn], Any]) -> Any:
        buffer = WriteBuffer(self)
        result = fn(buffer)
        self.update(buffer.writes)
        if not self._unsynced:
            asyncio.get_running_loop().call_soon(self._sync)
        self._unsynced.append(buffer.writes)
        await self._is_synced.wait()
        return result

    def _sync(self) -> None:
        self._ring.sync(msgspec.msgpack.encode(self._unsynced))
        self._is_synced.set()
        self._unsynced, self._is_synced = [], asyncio.Event()


def _begin(txn: Txn) -> None:
    records.begin_cluster(txn, "bare", 0)
    make_root(txn, 0)


async def _serve(store: Store, path: Path, port: int) -> None:
    transact: Transact = LmdbEngine(path, SYSTEM).transact if store is Store.ENGINE else _LoggedDict(path).transact
    blocks = map(BlockId, count(1))

    async def change(request: web.Request) -> web.Response:
        target, _ = split_url(request)
        operation: Operation
        if body := await request.read():
            block = next(blocks)
            pieces = [Extent(0, len(body), block)]
            operation = Put(ByPath(target, file_or_new), len(body), pieces, [], deferred=Deferred(block, body))
        else:
            operation = Create(ByPath(target, name_itself), _DIRECTORY)
        return answer_change(await transact(lambda txn: operation.run(txn, time.time_ns())), target.raw)

    await transact(_begin)
    app = web.Application()
    app.router.add_route("*", "/fs/{name}", change)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, _HOST, port).start()
    gc.freeze()
    print(flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    serving.tune_interpreter()
    uvloop.run(_serve(Store(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])))
