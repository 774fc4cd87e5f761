"""Where the bytes of an open file lie, as far as this mount knows: extents in order, and who holds their blocks."""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, Attr, BlockId, Extent, NodeId

Holders = Mapping[BlockId, Sequence[NodeId]]

WINDOW: Final = 4 * BLOCK_SIZE
"""Bytes of a large file whose extents are asked for at a time: of 4 KiB each, they still fit into one frame. Where
they do not, the window is told in several spans."""
_SPANS_MAX: Final = 64
_EXTENTS_MAX: Final = 4096
"""More are not kept up to date here, but asked for again."""


class KnownExtents:
    """Some extents of a file; what lies between them is zeros."""

    def __init__(
        self, size: int, version: int, extents: Sequence[Extent], holders: Holders,
        deferred: Mapping[BlockId, bytes] | None = None,
    ) -> None:  # fmt: skip
        """`size`, `version`: of the file when it had these extents; its attributes may be of an earlier or a later
        moment. `deferred`: blocks that the namenode has, with their bytes; b"" where it is to be asked for them."""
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
        """Its bytes, b"" where the namenode is to be asked for them; None where datanodes have them."""
        return self._deferred.get(block)

    def find(self, start: int, end: int) -> Iterator[Extent]:
        """The extents of [start, end), cut to that, in order."""
        index = max(0, bisect_right(self._offsets, start) - 1)
        while index < len(self._extents) and (extent := self._extents[index]).offset < end:
            index += 1
            low, high = max(start, extent.offset), min(end, extent.end)
            if low < high:
                yield Extent(low, high - low, extent.block, extent.block_offset + low - extent.offset)

    def with_changes(self, attr: Attr, extents: Sequence[Extent], holders: Holders) -> KnownExtents:
        """This layout with `extents` laid over it, by which the file has these attributes."""
        kept: list[Extent] = []
        position = 0
        for new in sorted(extents, key=lambda extent: extent.offset):
            kept += self.find(position, new.offset)
            position = max(position, new.end)
        kept += self.find(position, FILE_SIZE_MAX)
        return KnownExtents(attr.size, attr.version, [*kept, *extents], {**self._holders, **holders}, self._deferred)


class Layouts:
    """What is known of one file: the layout of all of it, where it is small, or of spans of it, each within
    a window. Nothing is known of what lies between spans."""

    def __init__(self) -> None:
        self._whole: KnownExtents | None = None
        self._spans: OrderedDict[int, tuple[KnownExtents, int]] = OrderedDict()
        """By where they start, with where they end; the one used last at the end. They may overlap."""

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
        """The layout that knows the byte at `position`, and up to where."""
        if self._whole is not None:
            return self._whole, 1 << 62
        for start in chain([window_of(position)], reversed(self._spans)):  # most windows are one span
            if (known := self._spans.get(start)) is not None and start <= position < known[1]:
                self._spans.move_to_end(start)
                return known
        return None

    def is_kept(self, layout: KnownExtents) -> bool:
        """Whether it is still taken for right."""
        return layout is self._whole or any(layout is kept for kept, _ in reversed(self._spans.values()))

    def start_for(self, position: int) -> int:
        """From where to ask for a position that is not known."""
        window = window_of(position)
        before = [range(start, end) for start, (_, end) in self._spans.items() if window <= start < end <= position]
        return start_behind(max(before, key=lambda span: span.stop), position) if before else window

    def committed(self, attr: Attr, extents: Sequence[Extent], holders: Holders) -> None:
        """These extents lie over what was there, and the file has these attributes."""
        whole = self._whole
        if whole is None or len(whole) > _EXTENTS_MAX:
            self.forget()
        else:
            self._whole = whole.with_changes(attr, extents, holders)


def window_of(position: int) -> int:
    return position // WINDOW * WINDOW


def start_behind(told: range, position: int) -> int:
    """From where to ask for a position behind a span that was cut. It takes the following spans to be as long as
    that one, so that they lie side by side in whatever order the file is read."""
    return position - (position - told.stop) % len(told)
