"""Drops versions after a week, and clears those of directories that are gone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.history.schedules.retention import HOUR_NS, MINUTE_NS, WEEK_NS
from dfslib.tree import keys, versions
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn

_BATCH: Final = 200
"""Versions per transaction: a few milliseconds of the writer's time."""
_EVERY_NS: Final = 10 * MINUTE_NS
"""How often to look for expired versions. That reads a key for each project and rank, even if none has expired."""


class VersionExpiry:
    def __init__(self, engine: MetadataEngine, wall_ns: Callable[[], int]) -> None:
        """Set up the task. The engine must save history, because snapshots may show the files that it drops."""
        self._engine = engine
        self._wall_ns = wall_ns
        self._looked_ns: int | None = None

    async def run_once(self) -> None:
        now_ns = self._wall_ns()
        if self._looked_ns is None or abs(now_ns - self._looked_ns) >= _EVERY_NS:
            self._looked_ns = now_ns
            await self._expire(now_ns)
        while self._engine.read(versions.has_abandoned):
            await self._engine.transact(lambda txn: versions.clear_abandoned(txn, _BATCH))

    async def _expire(self, now_ns: int) -> None:
        def is_clock_due(txn: ReadTxn) -> bool:
            return versions.next_parent(txn) is not None and abs(now_ns - versions.get_clock(txn).seen_ns) >= HOUR_NS

        if self._engine.read(is_clock_due):
            await self._engine.transact(lambda txn: versions.advance_clock(txn, now_ns))
        before = self._engine.read(lambda txn: versions.age_clock(txn, now_ns)) - WEEK_NS
        start: bytes | None = keys.RANKED if before > 0 else None
        while start is not None:
            found, start = self._engine.read(partial(versions.find_expired, before, start, _BATCH))
            if found:
                await self._engine.transact(partial(_drop, found))
            else:
                await asyncio.sleep(0)


def _drop(found: Sequence[InodeId], txn: Txn) -> None:
    for version_id in found:
        if (version := versions.find(txn, version_id)) is not None:
            versions.drop(txn, version)
