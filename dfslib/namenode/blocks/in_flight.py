"""Tracks blocks that are being written and are not in the metadata yet. Block reports and the collector skip them.

A block is held before its first byte is sent, and stays in flight until the outcome of the transaction that commits it
is known. If no caller saw that outcome, a later transaction has to check.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from dfslib.model import BlockId

_REMEMBER_S: Final = 75.0
"""How long a block's commit time is remembered. This exceeds a datanode's timeout for a report page, which it may have
built before it received the block.
"""


class InFlight:
    """The blocks that are being written but are not in the metadata yet, with the number of writers of each.

    A block can have several writers because small files share blocks. `monotonic` returns seconds.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._writers: Counter[BlockId] = Counter()
        self._in_doubt: set[BlockId] = set()
        self._landed: dict[BlockId, float] = {}
        """The commit times of recent blocks, oldest first."""

    def __contains__(self, block: object) -> bool:
        return block in self._writers or block in self._in_doubt

    def landed_since(self, block: BlockId, since_s: float) -> bool:
        """Return whether the block was committed at or after `since_s`. Old commits are forgotten."""
        landed_s = self._landed.get(block)
        return landed_s is not None and landed_s >= since_s

    def is_held(self, block: BlockId) -> bool:
        """Return whether any writer still holds the block."""
        return block in self._writers

    def hold(self, block: BlockId) -> None:
        self._writers[block] += 1

    def release(self, block: BlockId, *, used: bool) -> bool:
        """Record that one writer is done with a block. `used` says that the writer's transaction was committed.

        Return True if this was the last writer and some writer did not commit the block, or does not know. The block
        then stays in flight until the caller has checked the metadata and called `settled`.
        """
        if not used:
            self._in_doubt.add(block)
        self._writers[block] -= 1
        if self._writers[block]:
            return False
        del self._writers[block]
        if block in self._in_doubt:
            return True
        self._note_landed(block)
        return False

    def settled(self, block: BlockId, *, used: bool) -> None:
        """Stop tracking a block whose commit was uncertain. `used` says whether the caller found it in the metadata."""
        self._in_doubt.discard(block)
        if used:
            self._note_landed(block)

    def _note_landed(self, block: BlockId) -> None:
        now_s = self._monotonic()
        self._landed.pop(block, None)
        self._landed[block] = now_s
        while now_s - self._landed[oldest := next(iter(self._landed))] > _REMEMBER_S:
            del self._landed[oldest]
