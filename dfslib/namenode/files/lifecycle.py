"""The background job that works through the lifecycle queue, and the clock by which it does.

A wall clock that has jumped ahead must not expire everything at once. So the rules have a stored clock of their own,
which follows the wall clock at up to _CATCH_UP times the speed of the monotonic one. So it also lags for a
while after an outage. Setting any bucket's rules sets it to the wall clock.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from itertools import islice
from typing import Final

from dfslib.errors import DfsError, InputOutput, NoSpace
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.lifecycle import Expire, Expired, advance_walks, postpone_first
from dfslib.namenode.operations.principal import THE_CLUSTER
from dfslib.namenode.operations.service import Service
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.tree import keys
from dfslib.tree import lifecycle_queue as queue
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn, prefix_end
from dfslib.tree.transactions.scan import SHORT_STEPS

log = logging.getLogger("dfs.lifecycle")

_BATCH: Final = 100
"""Subjects per transaction: about 10 ms of the writer's time."""
_CATCH_UP: Final = 4
"""Enough for a namenode that runs for six hours a day."""
_STORE_EVERY_S: Final = 600
"""How often the clock is stored. A failover delays expiry by at most this."""
_CONTEXT: Final = Context(who=THE_CLUSTER, mount="lifecycle rules")


class LifecycleJob:
    def __init__(self, engine: MetadataEngine, service: Service, clock: Clock) -> None:
        self._engine = engine
        self._service = service
        self._wall_ns, self._monotonic_s = clock
        self._seen = (0, 0.0)
        """The stored time, and the monotonic time at which this process first read it."""

    async def run_once(self) -> None:
        """Do all that is due, resting between the transactions so that clients get most of the time."""
        while True:
            began_s = self._monotonic_s()
            if not await self._step():
                return
            await asyncio.sleep(min(1.0, SHORT_STEPS.rest * (self._monotonic_s() - began_s)))

    async def _step(self) -> bool:
        """Run one transaction, and return whether there was anything to do."""
        engine = self._engine
        if not engine.read(queue.is_on):
            if has_leftovers := bool(engine.read(_leftovers)):
                await engine.transact(_clear)
            return has_leftovers
        now_s = self._now_s()
        stored_s, seen_s = self._seen
        if now_s > stored_s and (not stored_s or self._monotonic_s() - seen_s >= _STORE_EVERY_S):
            await engine.transact(partial(_tick, stored_s, now_s))
        elif engine.read(queue.first_walk) is not None:
            await engine.transact(partial(advance_walks, 5 * _BATCH))
        elif engine.read(lambda txn: next(queue.scan_due(txn, now_s), None)) is not None:
            await self._expire(now_s)
        else:
            return False
        return True

    def _now_s(self) -> int:
        if (stored_s := self._engine.read(queue.get_clock)) != self._seen[0]:
            self._seen = (stored_s, self._monotonic_s())
        wall_s, passed_s = self._wall_ns() // 10**9, self._monotonic_s() - self._seen[1]
        return min(wall_s, stored_s + int(_CATCH_UP * passed_s)) if stored_s else wall_s  # a restore has set no clock

    async def _expire(self, now_s: int) -> None:
        """Handle a batch. If it is refused, handle its subjects singly, so that one cannot block the others."""
        if await self._attempt(now_s, _BATCH) is None:
            return
        for _ in range(_BATCH):
            if (error := await self._attempt(now_s, 1)) is not None:
                log.warning(event("lifecycle rule postponed", reason=str(error)))
                await self._engine.transact(partial(postpone_first, now_s))

    async def _attempt(self, now_s: int, limit: int) -> DfsError | None:
        """Run `Expire`, and return the error with which the tree has refused it, if any."""
        expired: list[Expired] = []
        try:
            await self._service.run(Expire(now_s, limit, expired), _CONTEXT)
        except DfsError as error:
            if error.retryable or isinstance(error, NoSpace | InputOutput):
                raise
            return error
        for one in expired:
            log.info(event("expired", **one.fields))
        return None


def _tick(stored_s: int, now_s: int, txn: Txn) -> None:
    """Store the clock unless it has been set meanwhile, and forget the rules of directories that are gone."""
    if queue.get_clock(txn) == stored_s:
        queue.set_clock(txn, now_s)
    queue.forget_buckets(txn, [ino for ino in queue.scan_buckets(txn) if txn.get(keys.inode(ino)) is None])


def _leftovers(txn: ReadTxn) -> list[bytes]:
    """Return some of the keys that remain after the last rule has gone."""
    if queue.is_on(txn):
        return []
    return [bytes(key) for key, _ in islice(txn.scan(keys.LIFECYCLE, prefix_end(keys.LIFECYCLE)), 10 * _BATCH)]


def _clear(txn: Txn) -> None:
    for key in _leftovers(txn):
        txn.delete(key)
