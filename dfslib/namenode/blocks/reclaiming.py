"""Decides when an unused block may be deleted before `DFS_GARBAGE_DELAY` has passed.

The delay protects two things by waiting: downloads that began before the block became unused, and a restore from a
metadata archive that still refers to it. While space is short, both are checked instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol

from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.cluster.identity import Cluster

_ARRIVAL_S: Final = 2.0
"""While space is short, a client that was redirected has this long to reach the datanode."""
_REPORTED_S: Final = 0.5
"""A heartbeat that arrives this long after a block became unused lists every download that began before."""
_SHORT_FOR_S: Final = 300.0
"""Space counts as short for this long after a write was refused: a person needs time to choose what to delete."""


class Reclaimable(NamedTuple):
    """Says which unused blocks the garbage collector must keep, and which it may delete early.

    The blocks in `needed` are being downloaded and must stay. If `is_urgent`, any other block may be deleted at once if
    it became unused by the monotonic time `unused_by_s` and by the commit number `archived`.
    """

    needed: frozenset[int]
    is_urgent: bool
    unused_by_s: float
    archived: int


class Pins(Protocol):
    def pinned(self) -> Iterable[int]:
        """Return the blocks that gateways are downloading. Datanodes report theirs with each heartbeat."""
        ...


class ReclaimPolicy:
    def __init__(self, context: BlockContext, cluster: Cluster, delay_s: float, pins: Pins | None = None) -> None:
        """Set up the policy. `delay_s` is DFS_GARBAGE_DELAY."""
        self._registry = context.registry
        self._monotonic = context.clock.monotonic_s
        self._cluster = cluster
        self._pins = pins
        self.delay_s: Final = delay_s
        self.is_urgent = False
        """Whether the last `assess` found that unused blocks should be deleted early. Any thread may read it."""

    def arrival_s(self) -> float:
        """Return how long a client that was redirected may take to reach the datanode."""
        return min(self.delay_s, _ARRIVAL_S) if self.is_urgent else self.delay_s

    def assess(self) -> Reclaimable:
        now_s = self._monotonic()
        nodes = self._registry.readable(now_s)
        # A datanode that has not joined since a restart or failover may still be serving downloads.
        silent = (node for node in self._registry.awaited(now_s) if not (node.present and node.has_ended))
        serving = [*nodes, *silent]
        is_short = now_s - self._registry.out_of_space_s < _SHORT_FOR_S or any(node.is_full for node in nodes)
        self.is_urgent = is_short and all(node.downloading is not None for node in serving)
        needed = frozenset(block for node in serving for block in node.downloading or ())
        return Reclaimable(
            needed if self._pins is None else needed.union(self._pins.pinned()),
            self.is_urgent,
            min((node.beat_s for node in serving), default=float("-inf")) - _REPORTED_S,
            self._cluster.copied or 0,
        )
