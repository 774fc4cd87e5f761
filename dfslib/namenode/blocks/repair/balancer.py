"""Rebalances disks in batches: select moves, copy, have repair drop the sources, then measure the disks again.

The balancer only ever adds replicas. Dropping is left to surplus.py, which verifies the remaining replicas first, so a
crash at any point leaves at most one replica too many. Nothing is stored: a new leader starts from the disks' levels.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final, TypeVar

from dfslib.model import NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.levels import Levels
from dfslib.namenode.blocks.repair.moves import Move
from dfslib.namenode.blocks.repair.selection import Selection
from dfslib.namenode.blocks.repair.throttle import Throttle
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.records import BlockRecord
from dfslib.wire.balance import BalanceBody, DiskBody
from dfslib.wire.messages import CopyOrder

log = logging.getLogger("dfs.balance")

T = TypeVar("T")

_BATCH_S: Final = 20.0
"""A batch takes about this long at the current rate. The pause between batches is small in comparison."""
_QUIET_S: Final = 3.0
"""Time for datanodes to delete dropped replicas and report their space."""
_RETRY_S: Final = 60.0
"""The delay before retrying datanodes that failed or had nothing to move."""
_RETRY_SHARE: Final = 20
"""The pause after a fruitless search is at least this multiple of its duration."""
_COPYING_MAX: Final = 128
_COPYING_S: Final = 2.0
"""The limits on running copies, by count and in seconds at the current rate. Repair may have to queue behind them."""
_STALLED_S: Final = 120.0
"""A batch is abandoned if none of its copies ends for so long."""
_POLL_S: Final = 0.05
_STEP_BLOCKS: Final = 32
"""Blocks handled per event loop step."""
_LIMITED: Final = (
    "no replica can move to an emptier disk: the replication policy or the failure domains rule it out, "
    "or the emptier disks refuse copies"
)


class Balancer:
    """Moves replicas from fuller disks to emptier ones, one batch at a time, at up to `rate` bytes per second."""

    def __init__(self, context: BlockContext, repair: Repair, rate: int) -> None:
        self._engine = context.engine
        self._registry = context.registry
        self._orders = context.orders
        self._monotonic = context.clock.monotonic_s
        self._repair = repair
        self._surplus = repair.scanner.surplus
        self._selection = Selection(context)
        self._throttle = Throttle(rate)
        self._cluster: object = None
        self._quiet_at_s = self._retry_at_s = 0.0
        self._failing: set[NodeId] = set()
        self._is_limited = False
        self._is_in_batch = False
        self._moved_bytes = self._moved_blocks = 0

    def report(self) -> BalanceBody:
        """Return the state of rebalancing, the bytes that each disk should gain or lose, and the progress so far."""
        members = self._repair.members()
        levels = Levels(members)
        state, reason = self._state(levels)
        has_plan = not levels.is_balanced and state != "limited"
        disks = [
            DiskBody(
                nodes=list(disk.nodes),
                domain=",".join(sorted({members[node].domain for node in disk.nodes})),
                size=disk.size,
                used=disk.used,
                change=-levels.excess(disk) if has_plan else 0,
            )
            for disk in levels.disks
        ]
        to_move = sum(max(0, disk.change) for disk in disks)
        rate = round(self._throttle.rate)
        return BalanceBody(state, reason, to_move, self._moved_bytes, self._moved_blocks, rate, disks)

    def _state(self, levels: Levels) -> tuple[str, str]:
        if levels.is_balanced and not self._is_in_batch and not self._registry.awaited(self._monotonic()):
            return "balanced", ""
        if not self._throttle.limit:
            return "off", "DFS_BALANCE_RATE is off on the namenode"
        if reason := self._reason_to_wait():
            return "waiting", reason
        return ("limited", _LIMITED) if self._is_limited and self._cluster == self._membership() else ("moving", "")

    def _reason_to_wait(self) -> str:
        if self._registry.awaited(self._monotonic()):
            return "a datanode is not responding"
        progress = self._repair.progress
        return "repair is copying blocks" if progress.waiting or progress.running else self._repair.obstacle()

    def _membership(self) -> object:
        """Return a value that changes when a datanode joins, leaves or is drained."""
        return [(node.id, node.joins, node.domain) for node in self._registry.alive(self._monotonic())]

    async def run_once(self) -> None:
        """Move one batch, if the disks are unbalanced and nothing more important is going on."""
        if not self._throttle.limit:
            return
        now_s = self._observe()
        cluster = self._membership()
        if cluster != self._cluster or self._reason_to_wait() or self._surplus.is_busy:
            self._quiet_at_s = now_s + _QUIET_S
        if cluster != self._cluster:
            self._cluster, self._retry_at_s, self._is_limited = cluster, now_s, False
        if now_s >= self._retry_at_s:
            self._retry_at_s = now_s + _RETRY_S
            self._failing.clear()
            self._selection.retry()
        if now_s < self._quiet_at_s:
            return
        self._throttle.idle()
        levels = Levels(self._repair.members())
        if levels.is_balanced:
            self._is_limited = False
        elif moves := await self._select(levels):
            await self._move(moves)

    def _observe(self) -> float:
        now_s = self._monotonic()
        self._throttle.observe(sum(node.stored_bytes + node.sent_bytes for node in self._registry.all()), now_s)
        return now_s

    async def _select(self, levels: Levels) -> list[Move]:
        began_s = self._monotonic()
        slow = {node.id for node in self._registry.alive(began_s) if self._registry.is_slow(node, began_s)}
        select = partial(self._selection.select, levels, slow | self._failing, self._throttle.rate * _BATCH_S)
        moves = await select(is_strict=True)
        if not moves and not slow:  # else the necessary moves may be possible in a moment
            moves = await select(is_strict=False)
        self._is_limited = not moves and not slow
        if not moves:
            self._retry_at_s = max(self._retry_at_s, began_s + _RETRY_SHARE * (self._monotonic() - began_s))
        return moves

    async def _move(self, moves: Sequence[Move]) -> None:
        self._is_in_batch = True
        try:
            started = await self._copy(moves)
            await self._drop(started)
            await self._review(started)
        finally:
            self._repair.moves.clear()
            self._is_in_batch = False
            self._quiet_at_s = self._monotonic() + _QUIET_S

    async def _drop(self, started: Sequence[Move]) -> None:
        async for step in _steps(started):
            self._repair.drop_surplus(move.block for move in step)
        until_s = self._monotonic() + _STALLED_S
        while self._surplus.is_busy and self._observe() < until_s:  # noqa: ASYNC110 - the throttle samples meanwhile
            await asyncio.sleep(_POLL_S)

    async def _review(self, started: Sequence[Move]) -> None:
        """Count the finished moves, and temporarily exclude the datanodes on which all moves failed."""
        failed: set[NodeId] = set()
        done: list[Move] = []
        async for step in _steps(started):
            for move in step:
                if (record := self._record(move)) is None:
                    continue
                if move.target not in record.nodes:
                    failed.add(move.target)
                elif move.source in record.nodes:
                    failed.add(move.source)
                else:
                    done.append(move)
        self._failing |= failed - {node for move in done for node in (move.source, move.target)}
        size = sum(move.size for move in done)
        self._moved_bytes += size
        self._moved_blocks += len(done)
        log.info(event("blocks rebalanced", blocks=len(done), bytes=size, unfinished=len(started) - len(done)))

    async def _copy(self, moves: Sequence[Move]) -> list[Move]:
        """Order the copies at the permitted rate and wait for their outcomes. Return the moves that were started."""
        waiting, copying = deque(moves), self._repair.moves.copying
        started: list[Move] = []
        ended, progress_s = 0, self._monotonic()
        while (waiting or copying) and self._cluster == self._membership():
            now_s = self._observe()
            if not copying or len(started) - len(copying) > ended:
                ended, progress_s = len(started) - len(copying), now_s
            if now_s - progress_s > _STALLED_S:
                break
            if self._reason_to_wait():
                waiting.clear()
            size = sum(move.size for move in copying.values())
            for _ in range(min(len(waiting), _COPYING_MAX - len(copying), _STEP_BLOCKS)):
                if not self._throttle.is_open or size >= self._throttle.rate * _COPYING_S:
                    break
                if self._order(move := waiting.popleft()):
                    started.append(move)
                    size += move.size
            await asyncio.sleep(_POLL_S)
        return started

    def _order(self, move: Move) -> bool:
        """Order the copy, unless the block has been deleted or moved since it was selected."""
        record = self._record(move)
        if record is None or move.source not in record.nodes or move.target in record.nodes:
            return False
        nodes = sorted(record.nodes, key=lambda node: node != move.source)
        urls = [node.url for node in map(self._registry.get, nodes) if node is not None]
        self._repair.moves.began(move)
        self._throttle.spend(move.size)
        self._orders.copy(move.target, CopyOrder(move.block, record.size, urls, record.crc32c))
        return True

    def _record(self, move: Move) -> BlockRecord | None:
        """Return the block's record, or None if no file uses the block any more."""
        record = self._engine.read(lambda txn: records.find_block(txn, move.block))
        return record if record is not None and record.wants_copies else None


async def _steps(items: Sequence[T]) -> AsyncIterator[Sequence[T]]:
    """Yield a few items at a time, and let other tasks run in between."""
    for start in range(0, len(items), _STEP_BLOCKS):
        yield items[start : start + _STEP_BLOCKS]
        await asyncio.sleep(0)
