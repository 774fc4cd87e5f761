"""The state of repair's incremental scans, and their results. No I/O.

A round scans ranges of keys that end in a block id: an index, part of one, or all blocks. A change during a round does
not restart it, or a busy cluster would never finish one. It schedules another round instead.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Final

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.repair.planner import Plan
from dfslib.tree.transactions.engine import ReadTxn, prefix_end

_AGAIN_S: Final = 60.0
"""A new round starts after this long even if no change was reported."""
_SHARE: Final = 10
"""The minimum pause between rounds, as a multiple of the time that the last one took."""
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
    """A resumable scan over blocks. `is_stale`: something has changed since it began. `found` has the results of the
    running round, and `tally` those of the last finished one.
    """

    def __init__(self) -> None:
        self.is_stale = True
        self.is_under_way = False
        self.tally, self.found = Tally(), Tally()
        self._prefixes: deque[bytes] = deque()
        self._after = b""
        self._began_s = self._next_s = float("-inf")
        self._spent_s = 0.0

    def is_due(self, now_s: float) -> bool:
        """Return whether a new round is both needed and allowed to start."""
        if self.is_under_way or now_s < self._next_s:
            return False
        return self.is_stale or now_s - self._began_s > _AGAIN_S

    def begin(self, prefixes: Iterable[bytes], now_s: float) -> None:
        """Start a round over the keys with these prefixes, in the given order."""
        self._prefixes, self._after = deque(prefixes), b""
        self.is_under_way, self.is_stale = True, False
        self.found = Tally()
        self._began_s, self._spent_s = now_s, 0.0

    def exclude(self, prefixes: Iterable[bytes]) -> None:
        """Remove key prefixes from the running round."""
        for prefix in prefixes:
            if prefix in self._prefixes:
                if prefix == self._prefixes[0]:
                    self._after = b""
                self._prefixes.remove(prefix)

    def keys(self, txn: ReadTxn) -> Iterator[tuple[bytes, bytes]]:
        """Yield the round's next keys. If the caller stops early, the next call resumes after the last key yielded."""
        while self._prefixes:
            prefix = self._prefixes[0]
            for key, value in txn.scan(max(self._after + b"\0", prefix), prefix_end(prefix)):
                self._after = bytes(key)
                yield self._after, value
            self._prefixes.popleft()
            self._after = b""

    @property
    def is_finished(self) -> bool:
        return not self._prefixes

    def spent(self, seconds: float) -> None:
        self._spent_s += seconds

    def end(self, now_s: float) -> None:
        self.is_under_way = False
        self.tally = self.found
        self._next_s = now_s + _SHARE * self._spent_s
