"""Finds the files whose data cannot be read, so that no sync takes them for good copies, and no copy shares them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Final

from dfslib.errors import InputOutput
from dfslib.model import Attr, BlockId, FileType, InodeId, NodeId, is_in_snapshot
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.runtime.clocks import Clock
from dfslib.tree import holders, keys, records, stripes
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn

_POLL_S: Final = 0.05
_POLLS: Final = 100
"""After a start or failover, the datanodes get five seconds to rejoin, as for a write."""


class LostFiles:
    """A file is lost if one of its blocks is on no reachable datanode, and cannot be computed from its stripe.

    So is a file in a snapshot for which `is_evicted` returns True.
    """

    def __init__(
        self, engine: MetadataEngine, registry: Registry, clock: Clock, is_evicted: Callable[[ReadTxn, InodeId], bool]
    ) -> None:
        self._is_evicted = is_evicted
        self._engine = engine
        self._registry = registry
        self._clock = clock

    async def among(self, entries: Iterable[Attr]) -> list[InodeId] | None:
        """Return the lost files among `entries`, or None if the indexes show that the cluster has none at all."""
        files = [attr.ino for attr in entries if attr.type is FileType.FILE]
        old = [ino for ino in files if is_in_snapshot(ino)]
        evicted = await asyncio.to_thread(self._engine.read, partial(self._evicted_of, old)) if old else []
        if self._engine.read(partial(_has_every_block, self._readable())):
            return evicted or None
        lost = sorted(set(files).difference(evicted))
        for _ in range(_POLLS):
            is_final = not self._registry.may_come_back(self._clock.monotonic_s())
            lost = await self._lost_of(lost)
            if is_final or not lost:
                break
            await asyncio.sleep(_POLL_S)
        return [*evicted, *lost]

    async def require_none(self, sources: Iterable[Attr]) -> None:
        """Raise InputOutput if the source of a copy is lost, so that it never replaces a good file."""
        if self._engine.read(partial(_has_every_block, self._readable())):
            return  # the copy itself fails for an evicted file
        if lost := await self.among(sources):
            if self._engine.read(partial(self._evicted_of, lost)) == lost:
                return
            raise InputOutput("cannot copy the file: its data is on no reachable datanode; see dfs status")

    def _evicted_of(self, files: list[InodeId], txn: ReadTxn) -> list[InodeId]:
        return [ino for ino in files if self._is_evicted(txn, ino)]

    def _readable(self) -> set[NodeId]:
        return {node.id for node in self._registry.readable(self._clock.monotonic_s())}

    async def _lost_of(self, files: list[InodeId]) -> list[InodeId]:
        readable = self._readable()
        return await asyncio.to_thread(
            self._engine.read_long, lambda txn: [ino for ino in files if _is_lost(txn, ino, readable)]
        )


def _has_every_block(readable: Collection[NodeId], txn: ReadTxn) -> bool:
    """Whether every block has a replica, and every datanode that holds one is reachable."""
    without_replicas = txn.scan(keys.unsettled(0, BlockId(0)), keys.unsettled(1, BlockId(0)))
    numbers = set(map(keys.node_number, readable))
    return next(iter(without_replicas), None) is None and numbers.issuperset(holders.scan_numbers(txn))


def _is_lost(txn: ReadTxn, ino: InodeId, readable: set[NodeId]) -> bool:
    for _, page in records.scan_pages(txn, ino):
        for block in {extent.block for extent in page}:
            record = records.find_block(txn, block)
            if record is not None and record.wants_copies and readable.isdisjoint(record.nodes):
                shards = stripes.shards_of(txn, record)
                if shards is None or not shards.is_readable_from(readable):
                    return True
    return False
