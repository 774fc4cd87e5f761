"""What a token for a directory costs to look up."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

from dfslib.namenode.access.bounds import Bounds
from dfslib.namenode.operations.scope import Scope
from dfslib.runtime.system import EXECUTOR
from dfslib.tree.create import make_directories, make_root
from dfslib.tree.lookup import TreePath, find
from dfslib.tree.transactions.engine import ReadTxn
from tests.fixtures.memory_engine import MemoryEngine

DEPTH = 1000


class Counting:
    """A ReadTxn."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self.reads = 0

    @property
    def number(self) -> int:
        return self._txn.number

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._txn.scan(start, end)


def test_a_deep_path_is_not_climbed_for_each_of_its_names() -> None:
    """One request for it kept the namenode busy for 15 s, and all datanodes were lost meanwhile."""
    engine = MemoryEngine(EXECUTOR)
    path = [b"a", *[b"d"] * DEPTH]

    async def make() -> None:
        await engine.transact(lambda txn: make_root(txn, 1))
        await engine.transact(lambda txn: make_directories(txn, path, 1))

    def reads(txn: ReadTxn) -> int:
        counting = Counting(txn)
        find(Bounds(counting, Scope.at(tuple(path[:1]))), TreePath(path))
        return counting.reads

    asyncio.run(make())
    assert engine.read(reads) < 5 * DEPTH
