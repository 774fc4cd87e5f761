"""Searches the blocks of full disks for replicas that can be moved, a few milliseconds at a time."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from dfslib.model import NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.levels import Levels
from dfslib.namenode.blocks.repair.moves import Move
from dfslib.namenode.blocks.repair.planner import BlockState
from dfslib.namenode.blocks.repair.shards import read_shard
from dfslib.tree import keys, records
from dfslib.tree.copies import wanted_copies
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.scan import Scan, StepLimits

_MOVES_MAX: Final = 2000
"""The most moves in one batch."""
_MISSES_MAX: Final = 20_000
"""A source is given up after so many unmovable blocks in a row. The next search continues after them."""
_STEP: Final = StepLimits(keys=100, time_s=0.002)


class Selection:
    """Selects the replicas that rebalancing moves next.

    Each source has a scan that cycles through its blocks, so a batch does not rescan what earlier ones rejected.
    """

    def __init__(self, context: BlockContext) -> None:
        self._context = context
        self._engine = context.engine
        self._monotonic = context.clock.monotonic_s
        self._scans: dict[NodeId, Scan] = {}
        self._exhausted: dict[bool, set[NodeId]] = {True: set(), False: set()}
        """Sources without movable blocks, for strict moves and for the others."""

    def retry(self) -> None:
        """Forget which datanodes had no movable blocks, so that they are searched again."""
        for sources in self._exhausted.values():
            sources.clear()

    async def select(self, levels: Levels, avoided: set[NodeId], size_max: float, *, is_strict: bool) -> list[Move]:
        """Return rebalancing moves of about `size_max` bytes in total that involve none of the datanodes in `avoided`.

        `is_strict` allows only moves from above the band of target fill levels to below it.
        """
        moves: list[Move] = []
        size = 0
        excluded = avoided | self._exhausted[is_strict]
        misses: Counter[NodeId] = Counter()
        wraps: Counter[NodeId] = Counter()
        rest_from_s, steps = self._monotonic(), 0
        while size < size_max and len(moves) < _MOVES_MAX and (route := levels.route(excluded, is_strict=is_strict)):
            source, targets = route[0], [node for node in route[1] if node not in avoided]
            move, count = self._engine.read(partial(self._search, levels, source, targets)) if targets else (None, 0)
            if move is not None:
                moves.append(move)
                size += move.size
                misses[source] = wraps[source] = 0
            else:
                misses[source] += count
                wraps[source] += not count
                if wraps[source] > 1 or misses[source] >= _MISSES_MAX:
                    excluded.add(source)
                    if not moves:  # else the batch itself may be what is in the way
                        self._exhausted[is_strict].add(source)
            steps += 1 + count
            if (took_s := self._monotonic() - rest_from_s) >= _STEP.time_s or steps >= _STEP.keys:
                await asyncio.sleep(_STEP.rest * took_s)
                rest_from_s, steps = self._monotonic(), 0
        return moves

    def _search(
        self, levels: Levels, source: NodeId, targets: Sequence[NodeId], txn: ReadTxn
    ) -> tuple[Move | None, int]:
        """Return the next move if it is within one step, and the number of blocks examined, which is 0 at the end."""
        scan = self._scans.pop(source, None) or Scan([keys.holdings(keys.node_number(source))], self._monotonic, _STEP)
        count = 0
        for key, _ in scan.step(txn):
            self._scans[source], block, count = scan, keys.last_number(key), count + 1
            record = records.find_block(txn, block)
            is_idle = record is not None and record.wants_copies and block not in self._context.in_flight
            if record is not None and is_idle and any(target not in record.nodes for target in targets):
                wanted, shard = wanted_copies(txn, block, self._context.replication), read_shard(txn, block, record)
                state = BlockState(block, record.size, record.nodes, wanted, shard=shard)
                if move := levels.move(state, source, targets):
                    return move, count
        return None, count
