"""Takes automatic snapshots periodically, and deletes expired snapshots."""

from __future__ import annotations

import logging
from typing import Final, Protocol

from dfslib.namenode.history.schedules import automatic
from dfslib.namenode.history.snapshots import table
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn

log = logging.getLogger("dfs.snapshots")

_EVERY_S: Final = 300.0


class MetadataDisk(Protocol):
    """Says, to any thread, whether the namenode's disk can take more history. `OwnDisk` implements it."""

    has_space: bool

    def record_unkept(self, txn: Txn) -> None:
        """Record that a version was not made for lack of space."""


class Undo:
    def __init__(self, engine: MetadataEngine, clock: Clock, disk: MetadataDisk, *, default: bool) -> None:
        """Set up automatic snapshots. `default` says whether they are on until an administrator has chosen."""
        self._engine = engine
        self._wall_ns, self._monotonic = clock
        self._disk = disk
        self._default = default
        self._due_s: float | None = None

    def is_on(self, txn: ReadTxn) -> bool:
        return automatic.is_on(txn, self._default)

    async def take_periodic(self) -> None:
        """Take a snapshot if one is due. Only the first wait of a process depends on the wall clock."""
        now_s = self._monotonic()
        if self._due_s is None:
            self._due_s = now_s + self._engine.read(self._first_wait_s)
        if now_s < self._due_s:
            return
        self._due_s = now_s + _EVERY_S
        if self._disk.has_space and self._engine.read(lambda txn: self.is_on(txn) and automatic.has_changed(txn)):
            await self._engine.transact(lambda txn: self.is_on(txn) and automatic.take_periodic(txn, self._wall_ns()))

    async def expire(self) -> None:
        """Delete the snapshots that are due."""
        if self._engine.read(lambda txn: automatic.plan_expiry(txn, self._wall_ns(), self._default)) is None:
            return
        for one in await self._engine.transact(lambda txn: automatic.expire(txn, self._wall_ns(), self._default)):
            level = logging.DEBUG if one.is_automatic else logging.INFO
            log.log(level, event("snapshot expired", name=one.name.decode(), id=one.generation))

    def admit_version(self, txn: Txn) -> bool:
        """Return whether an entry that is being removed becomes a version. If only space is lacking, record that."""
        if not self.is_on(txn):
            return False
        if not (has_space := self._disk.has_space):
            self._disk.record_unkept(txn)
        return has_space

    def _first_wait_s(self, txn: ReadTxn) -> float:
        last = automatic.newest_periodic(table.read_all(txn)) or records.get_cluster(txn)
        return 0.0 if last is None else _EVERY_S - abs(self._wall_ns() - last.created_ns) / 1e9
