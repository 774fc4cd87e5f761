"""The period after a restore in which no block is deleted from the datanodes.

Blocks that the restored metadata lacks may have been written after its last commit. The period is counted in this
namenode's running time, so that no clock jump shortens it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.transactions.engine import MetadataEngine, Txn

log = logging.getLogger("dfs.checkpoint")

COUNT_EVERY_S: Final = 60.0
"""A restart extends the period by at most this much."""


class SafeMode:
    def __init__(self, engine: MetadataEngine, monotonic: Callable[[], float]) -> None:
        self._engine = engine
        self._monotonic = monotonic
        self._counted_s = monotonic()
        self.held = False

    def load(self) -> None:
        """Load from the store whether safe mode is active, and resume its countdown from now."""
        record = self._engine.read(records.get_restored)
        self.held = record is not None and record.held_s > 0
        self._counted_s = self._monotonic()

    async def run_once(self) -> None:
        """Reduce the remaining safe mode time by the time since the last call, and end safe mode at zero."""
        if not self.held:
            return
        now_s = self._monotonic()
        passed_s, self._counted_s = now_s - self._counted_s, now_s
        await self._engine.transact(lambda txn: _count(txn, passed_s))
        was_held = self.held
        self.load()
        if was_held and not self.held:
            log.info(event("restored metadata is released", reason="the hold has expired"))

    async def release(self) -> None:
        """End safe mode, if it is active."""
        if not self.held:
            return
        await self._engine.transact(lambda txn: _count(txn, float("inf")))
        self.load()
        log.info(event("restored metadata is released", reason="requested by an operator"))


def _count(txn: Txn, passed_s: float) -> None:
    record = records.get_restored(txn)
    if record is not None:
        records.put_restored(txn, replace(record, held_s=max(0.0, record.held_s - passed_s)))
