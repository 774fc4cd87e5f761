"""The cached layout of an open file: its extents in order, and the datanodes that hold their blocks."""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, Attr, BlockId, Extent, NodeId

Holders = Mapping[BlockId, Sequence[NodeId]]

WINDOW: Final = 4 * BLOCK_SIZE
"""The range of a large file whose extents are requested at once. With extents of 4 KiB, the reply still fits in one
frame. With smaller ones, the window arrives as several spans.
"""
_SPANS_MAX: Final = 64
_EXTENTS_MAX: Final = 4096
"""A layout with more extents is requested again after a commit instead of being updated here."""


class KnownExtents:
    """The extents of part or all of a file. Gaps between them are holes."""

    def __init__(
        self, size: int, version: int, extents: Sequence[Extent], holders: Holders,
        deferred: Mapping[BlockId, bytes] | None = None,
    ) -> None:  # fmt: skip
        """`size` and `version` belong to these extents; the cached attributes may be older or newer.

        `deferred` maps the blocks that the namenode holds to their bytes, or to b"" if those must be requested.
        """
        self.size: Final = size
        self.version: Final = version
        self._extents = sorted(extents, key=lambda extent: extent.offset)
        self._offsets = [extent.offset for extent in self._extents]
        self._holders = dict(holders)
        self._deferred = dict(deferred or {})

    def __len__(self) -> int:
        return len(self._extents)

    def holders(self, block: BlockId) -> Sequence[NodeId]:
        return self._holders.get(block, ())

    def deferred(self, block: BlockId) -> bytes | None:
        """Return a deferred block's bytes, b"" if they must be requested, or None if datanodes hold the block."""
        return self._deferred.get(block)

    def find(self, start: int, end: int) -> Iterator[Extent]:
        """Yield the extents in [start, end) in order, trimmed to that range."""
        index = max(0, bisect_right(self._offsets, start) - 1)
        while index < len(self._extents) and (extent := self._extents[index]).offset < end:
            index += 1
            low, high = max(start, extent.offset), min(end, extent.end)
            if low < high:
                yield Extent(low, high - low, extent.block, extent.block_offset + low - extent.offset)

    def with_changes(self, attr: Attr, extents: Sequence[Extent], holders: Holders) -> KnownExtents:
        """Return this layout overwritten by `extents`. `attr` holds the attributes after that write."""
        kept: list[Extent] = []
        position = 0
        for new in sorted(extents, key=lambda extent: extent.offset):
            kept += self.find(position, new.offset)
            position = max(position, new.end)
        kept += self.find(position, FILE_SIZE_MAX)
        return KnownExtents(attr.size, attr.version, [*kept, *extents], {**self._holders, **holders}, self._deferred)


class Layouts:
    """The layout cache of one file: its whole layout if it is small, or else spans that each lie within a window."""

    def __init__(self) -> None:
        self._whole: KnownExtents | None = None
        self._spans: OrderedDict[int, tuple[KnownExtents, int]] = OrderedDict()
        """Each span's layout and end by its start, in LRU order. Spans may overlap."""

    def forget(self) -> None:
        self._whole = None
        self._spans.clear()

    def learn_whole(self, layout: KnownExtents) -> None:
        self.forget()
        self._whole = layout

    def learn_span(self, span: range, layout: KnownExtents) -> None:
        self._spans[span.start] = layout, span.stop
        if len(self._spans) > _SPANS_MAX:
            self._spans.popitem(last=False)

    def find(self, position: int) -> tuple[KnownExtents, int] | None:
        """Return the cached layout that covers `position`, and the offset up to which it is valid."""
        if self._whole is not None:
            return self._whole, 1 << 62
        for start in chain([window_of(position)], reversed(self._spans)):  # most windows are one span
            if (known := self._spans.get(start)) is not None and start <= position < known[1]:
                self._spans.move_to_end(start)
                return known
        return None

    def is_kept(self, layout: KnownExtents) -> bool:
        """Return whether the layout is still cached as valid."""
        return layout is self._whole or any(layout is kept for kept, _ in reversed(self._spans.values()))

    def start_for(self, position: int) -> int:
        """Return the offset from which to request the layout for an uncached position."""
        window = window_of(position)
        before = [range(start, end) for start, (_, end) in self._spans.items() if window <= start < end <= position]
        return start_after(max(before, key=lambda span: span.stop), position) if before else window

    def committed(self, attr: Attr, extents: Sequence[Extent], holders: Holders) -> None:
        """Apply a commit of `extents`, after which the file has the attributes `attr`."""
        whole = self._whole
        if whole is None or len(whole) > _EXTENTS_MAX:
            self.forget()
        else:
            self._whole = whole.with_changes(attr, extents, holders)


def window_of(position: int) -> int:
    return position // WINDOW * WINDOW


def start_after(span: range, position: int) -> int:
    """Return the offset from which to request the layout for a position after a truncated span.

    Later spans are assumed to be equally long, so that they tile the file in whatever order it is read.
    """
    return position - (position - span.stop) % len(span)
