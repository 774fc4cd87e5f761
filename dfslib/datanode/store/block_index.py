"""In-memory index of the blocks that a volume should have, so that a vanished file is detected as a loss.

Each directory has its own sorted arrays, at 12 bytes per block. With ten million blocks an insertion moves only
kilobytes. Not thread-safe: the owner locks it.
"""

from __future__ import annotations

import bisect
from array import array
from collections.abc import Iterable
from typing import Final

from dfslib.model import BlockId

DIRECTORIES: Final = 256
_DIRECTORY_SHIFT: Final = 30
"""IDs are milliseconds << 20 (runtime.ids), so bits 30-37 change about once a second. Blocks written together therefore
share a directory and its fsync.
"""
_SIZE_MAX: Final = (1 << 32) - 1
"""Sizes are clamped to 32 bits. Real blocks are far smaller, but a foreign file with a block's name may not be."""


def directory_number(block: BlockId) -> int:
    return block >> _DIRECTORY_SHIFT & DIRECTORIES - 1


class BlockIndex:
    """Block IDs and their file sizes, with the totals `count` and `used_bytes`."""

    def __init__(self) -> None:
        self._ids: Final = [array("Q") for _ in range(DIRECTORIES)]
        self._sizes: Final = [array("I") for _ in range(DIRECTORIES)]
        self.count = 0
        self.used_bytes = 0

    def fill(self, number: int, found: Iterable[tuple[BlockId, int]]) -> None:
        """Add the (block, file size) pairs found in block directory `number`, which must have no index entries yet."""
        ordered = sorted(found)
        self._ids[number] = array("Q", (block for block, _ in ordered))
        self._sizes[number] = array("I", (min(size, _SIZE_MAX) for _, size in ordered))
        self.count += len(ordered)
        self.used_bytes += sum(self._sizes[number])

    def add(self, block: BlockId, size: int) -> bool:
        """Add a block and its file size. Return False, changing nothing, if it is already indexed."""
        number = directory_number(block)
        ids = self._ids[number]
        at = bisect.bisect_left(ids, block)
        if at < len(ids) and ids[at] == block:
            return False
        ids.insert(at, block)
        self._sizes[number].insert(at, min(size, _SIZE_MAX))
        self.count += 1
        self.used_bytes += self._sizes[number][at]
        return True

    def remove(self, block: BlockId) -> bool:
        """Remove a block. Return False if it is not indexed."""
        number = directory_number(block)
        ids = self._ids[number]
        at = bisect.bisect_left(ids, block)
        if at == len(ids) or ids[at] != block:
            return False
        ids.pop(at)
        self.count -= 1
        self.used_bytes -= self._sizes[number].pop(at)
        return True

    def __contains__(self, block: BlockId) -> bool:
        ids = self._ids[directory_number(block)]
        at = bisect.bisect_left(ids, block)
        return at < len(ids) and ids[at] == block

    def in_directory(self, number: int) -> list[BlockId]:
        """Return the indexed blocks of one directory, sorted."""
        return [BlockId(block) for block in self._ids[number]]
