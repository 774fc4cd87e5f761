"""The state of repair's incremental scans, and their results. No I/O.

A round scans ranges of keys that end in a block id: an index, part of one, or all blocks. A change during a round does
not restart it, or a busy cluster would never finish one. It schedules another round instead.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.planner import Plan
from dfslib.tree.transactions.scan import Scan

_AGAIN_S: Final = 60.0
"""A new round starts after this long even if no change was reported."""
_LOST_KEPT: Final = 10


class Tally:
    """The results of a round. `short` counts under-replicated blocks, `lost` those without a readable replica, and
    `examples` lists a few lost ones. For `held_back` and `misplaced`, see `Plan`.
    """

    def __init__(self) -> None:
        self.short = self.lost = self.copies = self.misplaced = 0
        self.examples: list[BlockId] = []
        self.held_back: Counter[NodeId] = Counter()

    def add(self, plan: Plan) -> None:
        self.short += plan.short
        self.lost += len(plan.lost)
        self.misplaced += len(plan.misplaced)
        self.copies += len(plan.copies)
        self.examples += plan.lost[: _LOST_KEPT - len(self.examples)]
        self.held_back.update(plan.held_back)


class Round:
    """A repeated scan over blocks. `is_stale`: something has changed since it began. `found` has the results of the
    running round, and `tally` those of the last finished one.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self.scan = Scan((), monotonic)
        self.is_stale = True
        self.is_under_way = False
        self.tally, self.found = Tally(), Tally()
        self._began_s = self._next_s = float("-inf")

    def is_due(self) -> bool:
        """Return whether a new round is both needed and allowed to start."""
        now_s = self._monotonic()
        if self.is_under_way or now_s < self._next_s:
            return False
        return self.is_stale or now_s - self._began_s > _AGAIN_S

    def begin(self, prefixes: Iterable[bytes]) -> None:
        """Start a round over the keys with these prefixes, in the given order."""
        self.scan = Scan(prefixes, self._monotonic)
        self.is_under_way, self.is_stale = True, False
        self.found = Tally()
        self._began_s = self._monotonic()

    def end(self) -> None:
        self.is_under_way = False
        self.tally = self.found
        self._next_s = self._monotonic() + self.scan.pause_s
