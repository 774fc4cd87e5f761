"""Block parts: the ranges of blocks that a mount with a path-scoped token may read, each with an access token.

The rest of the mount treats a part as a block with a negative id. It is cached, sliced and prefetched like any other,
and the rest of the real block is out of reach.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import count
from typing import Final, NamedTuple

from dfslib.model import BlockId, Extent
from dfslib.peer.blocks.layout import KnownExtents
from dfslib.wire import routes
from dfslib.wire import session as wire

_PARTS_MAX: Final = 1 << 18
"""The limit of cached parts. A layout that refers to an evicted one is requested again."""


class Part(NamedTuple):
    """A part's URL path on any datanode, and its access token (`shown`)."""

    path: str
    shown: str


class Parts:
    def __init__(self) -> None:
        self._numbers = count(1)
        self._blocks: OrderedDict[str, BlockId] = OrderedDict()
        """The parts' ids by path, in LRU order."""
        self._parts: dict[BlockId, Part] = {}

    def layout(self, answer: wire.Layout | wire.Attributes, *, is_cached: bool = False) -> KnownExtents:
        """Convert a reply to a layout, replacing each extent that has an access token by a part.

        The tokens of a reply that `is_cached` may have expired, so they replace none that are known.
        """
        source = answer if isinstance(answer, wire.Layout) else answer.attr
        size, version, extents = source.size, source.version, answer.extents or []
        if not answer.passes:
            return KnownExtents(size, version, extents, answer.holders, answer.deferred)
        own = [self._as_part(*pair, is_cached) for pair in zip(extents, answer.passes, strict=True)]
        holders = {new.block: answer.holders.get(old.block, ()) for old, new in zip(extents, own, strict=True)}
        return KnownExtents(size, version, own, holders, answer.deferred)

    def _as_part(self, extent: Extent, shown: str, is_cached: bool) -> Extent:
        if not shown:  # a deferred block, which the namenode holds
            return extent
        path = routes.part(extent.block, extent.block_offset, extent.block_offset + extent.length)
        block = self._blocks.pop(path, None) or BlockId(-next(self._numbers))
        self._blocks[path] = block
        if not (is_cached and block in self._parts):
            self._parts[block] = Part(path, shown)
        if len(self._blocks) > _PARTS_MAX:
            del self._parts[self._blocks.popitem(last=False)[1]]
        return Extent(extent.offset, extent.length, block, 0)

    def find(self, block: BlockId) -> Part | None:
        return self._parts.get(block)


def is_part(block: BlockId) -> bool:
    return block < 0
