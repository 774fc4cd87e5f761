"""Blocks that this datanode has lost and not yet reported to the namenode."""

from __future__ import annotations

from collections.abc import Mapping

from dfslib.model import BlockId
from dfslib.runtime.executor import Executor


class Losses:
    """The blocks that this datanode has lost and not yet reported to the namenode. Thread-safe.

    Each loss has a sequence number, because a block may be restored and lost again while a report is in flight.
    """

    def __init__(self, executor: Executor) -> None:
        self._lock = executor.lock()
        self._lost: dict[BlockId, int] = {}
        self._count = 0
        self.needs_full_report = False
        """Whether the namenode may not know some blocks that are here. Sending a block report clears it."""

    def request_full_report(self) -> None:
        self.needs_full_report = True

    def add(self, block: BlockId) -> None:
        with self._lock:
            self._count += 1
            self._lost[block] = self._count

    def unreported(self) -> dict[BlockId, int]:
        """Return the lost blocks that are not yet reported, each with the sequence number of its latest loss."""
        with self._lock:
            return dict(self._lost)

    def is_reported(self, block: BlockId) -> bool:
        """Return whether the namenode knows of every loss of this block. True if the block was never lost."""
        with self._lock:
            return block not in self._lost

    def acknowledge(self, losses: Mapping[BlockId, int]) -> None:
        """Drop the losses that the namenode has acknowledged, keeping blocks that were lost again since."""
        with self._lock:
            for block, number in losses.items():
                if self._lost.get(block) == number:
                    del self._lost[block]
