"""The disk space that versions and automatic snapshots hold, which counts as free. history/space manages it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dfslib.model import NodeId

SLACK_BYTES: Final = 1 << 20
"""What a block may need beyond its size: its footer, and errors in the estimate of the free space."""


class Demand(NamedTuple):
    """A write that waits for space for a block of `size` bytes. With size 0, it only waits for a measurement.

    `among` are the only datanodes that can take it, or None for any.
    """

    copies: int
    size: int
    among: frozenset[NodeId] | None = None


@dataclass
class HeldSpace:
    """Sizes are in bytes. A datanode's figure includes those of the others on its file system."""

    snapshot_bytes: int = 0
    """The data that only history holds, of any kind, without replicas."""
    kept_bytes: int = 0
    """The part of that which named and scheduled snapshots hold."""
    reclaimable: Mapping[NodeId, int] = field(default_factory=dict)
    """The space that evicting history would free, or is about to free."""
    expected: Mapping[NodeId, int] = field(default_factory=dict)
    """The most that a write may wait for. It also has space that was just freed, and may not be reported yet."""
    compaction_bytes: int = 0
    """The free space that compaction needs to free all of that. A write that would take it waits instead."""
    may_exist: Callable[[], bool] = lambda: False
    """Returns whether history may hold data now, measured or not."""
    as_of_s: float = float("-inf")
    """The monotonic time of the measurement."""
    demands: list[Demand] = field(default_factory=list)

    def needed_for(self, size: int) -> int:
        """Return the free space that writes of `size` bytes in all need."""
        return size + SLACK_BYTES + self.compaction_bytes
