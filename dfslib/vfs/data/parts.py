"""What a mount that is bound to a directory may read of blocks: parts of them, each with a pass.

To the rest of the mount a part is a block of its own, with a number below zero: it is cached, cut and read ahead like
others, and what lies beside it in the true block is out of reach.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import count
from typing import Final, NamedTuple

from dfslib.model import BlockId, Extent
from dfslib.vfs.cache.layout import KnownExtents
from dfslib.wire import routes
from dfslib.wire import session as wire

_PARTS_MAX: Final = 1 << 18
"""Remembered; a layout with an older one is asked for again."""


class Part(NamedTuple):
    """`path`: at any datanode. `shown`: the pass for it."""

    path: str
    shown: str


class Parts:
    def __init__(self) -> None:
        self._numbers = count(1)
        self._blocks: OrderedDict[str, BlockId] = OrderedDict()
        """By their paths, the one used last at the end."""
        self._parts: dict[BlockId, Part] = {}

    def layout(self, answer: wire.Layout | wire.Attributes) -> KnownExtents:
        """As the namenode has told it."""
        told = answer if isinstance(answer, wire.Layout) else answer.attr
        size, version, extents = told.size, told.version, answer.extents or []
        if not answer.passes:
            return KnownExtents(size, version, extents, answer.holders, answer.deferred)
        own = [self._own(*pair) for pair in zip(extents, answer.passes, strict=True)]
        holders = {new.block: answer.holders.get(old.block, ()) for old, new in zip(extents, own, strict=True)}
        return KnownExtents(size, version, own, holders, answer.deferred)

    def _own(self, extent: Extent, shown: str) -> Extent:
        if not shown:  # the namenode has it
            return extent
        path = routes.part(extent.block, extent.block_offset, extent.block_offset + extent.length)
        block = self._blocks.pop(path, None) or BlockId(-next(self._numbers))
        self._blocks[path] = block
        self._parts[block] = Part(path, shown)
        if len(self._blocks) > _PARTS_MAX:
            del self._parts[self._blocks.popitem(last=False)[1]]
        return Extent(extent.offset, extent.length, block, 0)

    def find(self, block: BlockId) -> Part | None:
        return self._parts.get(block)


def is_part(block: BlockId) -> bool:
    return block < 0
