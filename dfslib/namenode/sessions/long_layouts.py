"""Puts a long layout together from the steps in which it is read, as far as it fits into one frame. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dfslib.model import Attr, BlockId, Extent, NodeId
from dfslib.namenode.operations.queries import BlockLocations
from dfslib.wire import session as wire

_EXTENT_BYTES_MIN: Final = 16
"""Counted for an extent at least, so that it is known how many may fit. Hardly any is shorter."""


class LayoutStep(NamedTuple):
    """Extents in order. `passes`: one for each, or none. The bytes of deferred blocks are not told."""

    extents: list[Extent]
    where: BlockLocations
    passes: Sequence[str]


class LongLayout:
    def __init__(self, room_bytes: int) -> None:
        self._room_bytes = room_bytes
        self.too_many = room_bytes // _EXTENT_BYTES_MIN + 1
        """So many extents never fit."""
        self._extents: list[Extent] = []
        self._holders: dict[BlockId, list[NodeId]] = {}
        self._deferred: dict[BlockId, bytes] = {}
        self._passes: list[str] = []
        self._cut_at: int | None = None

    def take(self, step: LayoutStep) -> bool:
        """As much of it as fits; whether that was all."""
        holders = {block: nodes for block, nodes in step.where.holders.items() if block not in self._holders}
        size_bytes = len(wire.encode(step.extents)) + len(wire.encode((holders, step.where.deferred, step.passes)))
        size_bytes = max(size_bytes, len(step.extents) * _EXTENT_BYTES_MIN)
        if size_bytes > self._room_bytes:
            return self._take_one_by_one(step)
        self._room_bytes -= size_bytes
        self._extents += step.extents
        self._holders |= holders
        self._deferred |= step.where.deferred
        self._passes += step.passes
        return True

    def _take_one_by_one(self, step: LayoutStep) -> bool:
        for index, extent in enumerate(step.extents):
            block, shown = extent.block, step.passes[index : index + 1]
            holders = step.where.holders.get(block)
            is_told = block in (self._deferred if holders is None else self._holders)
            size_bytes = len(wire.encode(extent)) + sum(len(wire.encode(one)) for one in shown)
            if not is_told:
                size_bytes += len(wire.encode({block: b"" if holders is None else holders}))
            self._room_bytes -= max(size_bytes, _EXTENT_BYTES_MIN)
            if self._room_bytes < 0 and self._extents:  # without any, the mount would ask the same for ever
                self._cut_at = extent.offset
                return False
            self._extents.append(extent)
            self._passes += shown
            if holders is None:
                self._deferred[block] = b""
            else:
                self._holders[block] = holders
        return True

    def answer(self, attr: Attr) -> wire.Layout:
        return wire.Layout(
            attr.version, attr.size, self._extents, self._holders, self._deferred, self._passes, self._cut_at
        )
