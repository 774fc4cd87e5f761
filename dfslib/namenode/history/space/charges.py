"""Counts the data that only the snapshots of clients without admin rights hold towards the projects' quotas.

The figure is measured, and stored in the project's record, where the quota checks read it. It lags, and overwriting
needs no quota. So the bound comes from the snapshots themselves: each can retain no more than the project had when it
was taken, and none is taken while the project is over its quota.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from dfslib.errors import LimitReached
from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.history.space.meter import Meter
from dfslib.namenode.history.space.usage import Usage
from dfslib.tree.projects import count_projects, find_project, put_project, scan_projects
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn


class _Admitted(NamedTuple):
    """A snapshot that may come to retain `size_bytes`, and that no measurement may have seen yet."""

    project: InodeId
    at_s: float
    size_bytes: int


class Charges:
    def __init__(self, engine: MetadataEngine, meter: Meter, monotonic: Callable[[], float]) -> None:
        self._engine = engine
        self._meter = meter
        self._monotonic = monotonic
        self._lock = asyncio.Lock()
        self._stored: Usage = meter.complete
        """The measurement whose figures are in the records."""
        self._admitted: list[_Admitted] = []
        self._charged: tuple[tuple[int, int], frozenset[InodeId]] = (0, 0), frozenset()
        """The generation and number of snapshots at some time, and the projects that the charged ones covered."""

    async def run_once(self) -> None:
        """Store the figures of the last measurement."""
        self._meter.is_watched = bool(self._engine.read(self._covered))
        async with self._lock:
            if (usage := self._meter.complete) is not self._stored:
                if self._engine.read(partial(_changes, usage.charged)):
                    await self._engine.transact(partial(_store, usage.charged))
                self._stored = usage

    async def refresh(self, project: InodeId | None = None) -> None:
        """Bring the figures up to date, if snapshots may count for `project`, or by default for any project."""
        concerned = {*self._engine.read(self._covered), *self._stored.charged}
        if concerned if project is None else concerned & {table.WHOLE_TREE, project}:
            await self._meter.refresh()
            await self.run_once()

    def _covered(self, txn: ReadTxn) -> frozenset[InodeId]:
        head = table.get_head(txn)
        if (state := (head.generation, head.snapshots)) != self._charged[0]:
            self._charged = state, frozenset(one.project for one in table.read_all(txn) if one.is_charged)
        return self._charged[1] if count_projects(txn) else frozenset()

    async def before_snapshot(self, project: InodeId) -> None:
        """Update a project's figure before a client without admin rights takes a snapshot in it.

        If the history is too large for that, raise LimitReached once the unmeasured snapshots could fill the quota.
        """
        if project:
            await self.refresh(project)
        record = self._engine.read(partial(find_project, project=project))
        if record is None or record.max_bytes is None:
            return
        self._admitted = [one for one in self._admitted if one.at_s > self._meter.seen_s]
        unmeasured = sum(one.size_bytes for one in self._admitted if one.project == project)
        if unmeasured and record.charged_bytes + unmeasured > record.max_bytes:
            raise LimitReached("the project's latest snapshots have not been counted towards its quota yet: try again")
        if record.usage.bytes:
            self._admitted.append(_Admitted(project, self._monotonic(), record.usage.bytes))


def _changes(charged: Mapping[InodeId, int], txn: ReadTxn) -> list[InodeId]:
    return [project for project, record in scan_projects(txn) if record.charged_bytes != charged.get(project, 0)]


def _store(charged: Mapping[InodeId, int], txn: Txn) -> None:
    for project, record in list(scan_projects(txn)):
        if record.charged_bytes != (size := charged.get(project, 0)):
            put_project(txn, project, replace(record, charged_bytes=size))
