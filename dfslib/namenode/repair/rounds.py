"""How repair goes through blocks, a few at a time, and what it has found there. No I/O of its own.

A round goes through ranges of keys that each end with a block: an index, a part of one, or all blocks. What changes
meanwhile does not have it begin anew, or a cluster with many changes would never get to its end; it has another one
follow.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Final

from dfslib.model import BlockId, NodeId
from dfslib.namenode.metadata.engine import ReadTxn, prefix_end
from dfslib.namenode.repair.planner import Plan

_AGAIN_S: Final = 60.0
"""After so long another round follows also where nobody has told of a change."""
_SHARE: Final = 10
"""No round follows before this many times the time that the last one took."""
_LOST_KEPT: Final = 10


class Tally:
    """`short`: blocks that lack copies; `lost`: those of them without a copy that can be read, and `examples` of these.
    `held_back`, `misplaced`: as in a plan."""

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
    """`is_stale`: something has changed since it began. `found`: by the one that is under way; `tally`: by the last one
    that came to its end."""

    def __init__(self) -> None:
        self.is_stale = True
        self.is_under_way = False
        self.tally, self.found = Tally(), Tally()
        self._prefixes: deque[bytes] = deque()
        self._after = b""
        self._began_s = self._next_s = float("-inf")
        self._spent_s = 0.0

    def is_due(self, now_s: float) -> bool:
        """Whether the next one may begin, and there is a reason to."""
        if self.is_under_way or now_s < self._next_s:
            return False
        return self.is_stale or now_s - self._began_s > _AGAIN_S

    def begin(self, prefixes: Iterable[bytes], now_s: float) -> None:
        """Go through the keys that begin with the first of these, then through those of the next."""
        self._prefixes, self._after = deque(prefixes), b""
        self.is_under_way, self.is_stale = True, False
        self.found = Tally()
        self._began_s, self._spent_s = now_s, 0.0

    def leave_out(self, prefixes: Iterable[bytes]) -> None:
        """Of what it was to go through."""
        for prefix in prefixes:
            if prefix in self._prefixes:
                if prefix == self._prefixes[0]:
                    self._after = b""
                self._prefixes.remove(prefix)

    def keys(self, txn: ReadTxn) -> Iterator[tuple[bytes, bytes]]:
        """The next ones. Whoever stops has gone through those that he was given."""
        while self._prefixes:
            prefix = self._prefixes[0]
            for key, value in txn.scan(max(self._after + b"\0", prefix), prefix_end(prefix)):
                self._after = bytes(key)
                yield self._after, value
            self._prefixes.popleft()
            self._after = b""

    @property
    def is_through(self) -> bool:
        return not self._prefixes

    def spent(self, seconds: float) -> None:
        self._spent_s += seconds

    def end(self, now_s: float) -> None:
        self.is_under_way = False
        self.tally = self.found
        self._next_s = now_s + _SHARE * self._spent_s
