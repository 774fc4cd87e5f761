"""The cached layout of an open file: its extents in order, and the datanodes that hold their blocks."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from dfslib.model import BLOCK_SIZE, Attr, BlockId, Extent, NodeId

Holders = Mapping[BlockId, Sequence[NodeId]]

WINDOW: Final = 4 * BLOCK_SIZE
"""The range of a large file whose extents are requested at once. If they are many, it arrives as several spans."""
REQUEST_EXTENTS: Final = 1024
"""The most extents requested at once."""
_RANDOM_EXTENTS: Final = 96
"""The most extents requested for a random read of a fragmented file. They cost about as much as the request itself."""
_RANDOM_GRAIN: Final = 256 << 10
"""Such a request starts at a multiple of this, so that it reaches the read if the extents have 4 KiB."""
_SPANS_MAX: Final = 512
_WEIGHT_MAX: Final = 65_536
"""The limit of one file's spans, in extents: about 10 MB."""
_PATCHED_WEIGHT_MAX: Final = 8192
"""A layout that commits have made larger is dropped. The namenode may have merged its extents by now."""
_EXTENT_BYTES: Final = 160
"""The memory of a cached extent."""
_DEFERRED_BYTES_MAX: Final = 256 << 10
"""The most bytes of this mount's own deferred writes that a layout keeps."""
_NO_END: Final = 1 << 62

_start = attrgetter("start")


class KnownExtents:
    """The extents of part or all of a file. Gaps between them are holes."""

    def __init__(
        self, size: int, version: int, extents: Sequence[Extent], holders: Holders,
        deferred: Mapping[BlockId, bytes] | None = None,
    ) -> None:  # fmt: skip
        """`size` and `version` belong to these extents; the cached attributes may be older or newer.

        `deferred` maps the blocks that the namenode holds to their bytes, or to b"" if those must be requested.
        """
        self.size = size
        self.version = version
        self._extents = sorted(extents, key=lambda extent: extent.offset)
        self._offsets = [extent.offset for extent in self._extents]
        self._holders = dict(holders)
        self._deferred = dict(deferred or {})
        self._with_data = deque(block for block, data in self._deferred.items() if data)
        self._deferred_bytes = sum(map(len, self._deferred.values()))

    def __len__(self) -> int:
        return len(self._extents)

    @property
    def weight(self) -> int:
        """The memory used, in extents."""
        return len(self._extents) + len(self._holders) + len(self._deferred) + self._deferred_bytes // _EXTENT_BYTES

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

    def overwrite(self, extents: Sequence[Extent], holders: Holders, deferred: Mapping[BlockId, bytes]) -> None:
        """Lay committed extents over this layout. No block is forgotten, because reads in progress may need it."""
        for new in extents:
            first = max(0, bisect_right(self._offsets, new.offset) - 1)
            stop = bisect_left(self._offsets, new.end)
            start, end = (self._offsets[first], self._extents[stop - 1].end) if first < stop else (new.offset, new.end)
            patch = [*self.find(start, new.offset), new, *self.find(new.end, end)]
            self._extents[first:stop] = patch
            self._offsets[first:stop] = [one.offset for one in patch]
        self._holders.update(holders)
        for block, data in deferred.items():
            if block not in self._deferred:
                self._deferred[block] = data
                self._with_data.append(block)
                self._deferred_bytes += len(data)
        while self._deferred_bytes > _DEFERRED_BYTES_MAX:
            oldest = self._with_data.popleft()
            self._deferred_bytes -= len(self._deferred[oldest])
            self._deferred[oldest] = b""


@dataclass(slots=True)
class _Span:
    """A layout and the range [start, end) of the file for which it is valid.

    `commit` is the last commit whose size and version the layout has.
    """

    start: int
    end: int
    layout: KnownExtents
    commit: Attr | None


class Layouts:
    """The layout cache of one file: its whole layout if it is small, or else spans that each lie within a window."""

    def __init__(self) -> None:
        self._spans: list[_Span] = []
        """Sorted and not overlapping. A whole layout is one span without an end."""
        self._used: OrderedDict[KnownExtents, _Span] = OrderedDict()
        """The same spans in LRU order."""
        self._weight = 0
        self._commit: Attr | None = None
        """The attributes after this mount's last commit. A span takes them when it is next used."""
        self.is_fragmented = False
        """Whether the last reply had too many extents for its window."""

    def forget(self) -> None:
        self._spans.clear()
        self._used.clear()
        self._weight = 0

    def learn_whole(self, layout: KnownExtents) -> None:
        self.learn_span(range(_NO_END), layout)

    def learn_span(self, span: range, layout: KnownExtents) -> None:
        for old in self._overlapping(span.start, span.stop):
            if old.start < span.start:
                old.end = span.start
            elif old.end > span.stop:
                old.start = span.stop
            else:
                self._drop(old)
        new = self._used[layout] = _Span(span.start, span.stop, layout, self._commit)
        self._spans.insert(bisect_left(self._spans, span.start, key=_start), new)
        self._weight += layout.weight
        self._shrink()

    def find(self, position: int) -> tuple[KnownExtents, int] | None:
        """Return the cached layout that covers `position`, and the offset up to which it is valid."""
        span = self._last_from(position)
        if span is None or position >= span.end:
            return None
        self._used.move_to_end(span.layout)
        if self._commit is not None and span.commit is not self._commit:
            span.layout.size, span.layout.version, span.commit = self._commit.size, self._commit.version, self._commit
        return span.layout, span.end

    def is_kept(self, layout: KnownExtents) -> bool:
        """Return whether the layout is still cached as valid."""
        return layout in self._used

    def start_for(self, position: int) -> int:
        """Return the offset from which to request the layout for an uncached position."""
        start = position - position % _RANDOM_GRAIN if self.is_fragmented else window_of(position)
        before = self._last_from(position)
        if before is None or before.end <= start:
            return start
        return start_after(range(before.start, before.end), position)

    def limit_for(self, position: int) -> int:
        """Return how many extents to request for an uncached position."""
        before = self._last_from(position)
        is_sequential = before is not None and before.end == position
        return _RANDOM_EXTENTS if self.is_fragmented and not is_sequential else REQUEST_EXTENTS

    def committed(
        self, attr: Attr, extents: Sequence[Extent], holders: Holders, deferred: Mapping[BlockId, bytes]
    ) -> None:
        """Apply a commit of `extents`, after which the file has the attributes `attr`."""
        touched: dict[KnownExtents, list[Extent]] = {}
        for extent in extents:
            for span in self._overlapping(extent.offset, extent.end):
                touched.setdefault(span.layout, []).append(extent)
        for layout, some in touched.items():
            if layout.weight + len(some) > _PATCHED_WEIGHT_MAX:
                self._drop(self._used[layout])
            else:
                self._weight -= layout.weight
                layout.overwrite(some, holders, deferred)
                self._weight += layout.weight
        self._commit = attr
        self._shrink()

    def _last_from(self, position: int) -> _Span | None:
        """Return the last span that starts at or before `position`."""
        index = bisect_right(self._spans, position, key=_start)
        return self._spans[index - 1] if index else None

    def _overlapping(self, start: int, end: int) -> list[_Span]:
        first = max(0, bisect_right(self._spans, start, key=_start) - 1)
        return [span for span in self._spans[first : bisect_left(self._spans, end, key=_start)] if span.end > start]

    def _shrink(self) -> None:
        while len(self._spans) > _SPANS_MAX or (self._weight > _WEIGHT_MAX and len(self._spans) > 1):
            self._drop(next(iter(self._used.values())))

    def _drop(self, span: _Span) -> None:
        del self._spans[bisect_left(self._spans, span.start, key=_start)], self._used[span.layout]
        self._weight -= span.layout.weight


def window_of(position: int) -> int:
    return position // WINDOW * WINDOW


def start_after(span: range, position: int) -> int:
    """Return the offset from which to request the layout for a position after a truncated span.

    Later spans are assumed to be equally long, so that they tile the file in whatever order it is read.
    """
    return position - (position - span.stop) % len(span)
