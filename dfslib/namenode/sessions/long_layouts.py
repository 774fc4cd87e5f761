"""Assembles a file's long extent list from batches, up to the size of one protocol frame. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from dfslib.model import Attr, BlockId, Extent, NodeId
from dfslib.namenode.operations.queries import BlockLocations
from dfslib.wire import session as wire

_EXTENT_BYTES_MIN: Final = 16
"""The minimum size counted for an extent, which bounds how many can fit. Few extents are shorter."""


class LayoutStep(NamedTuple):
    """One batch of a file's consecutive extents, with their block locations but without deferred data.

    `passes` has an access token for each extent, or is empty.
    """

    extents: list[Extent]
    where: BlockLocations
    passes: Sequence[str]


class LongLayout:
    def __init__(self, budget_bytes: int) -> None:
        self._budget_bytes = budget_bytes
        self.too_many = budget_bytes // _EXTENT_BYTES_MIN + 1
        """A number of extents that can never fit."""
        self._extents: list[Extent] = []
        self._holders: dict[BlockId, list[NodeId]] = {}
        self._deferred: dict[BlockId, bytes] = {}
        self._passes: list[str] = []
        self._cut_at: int | None = None

    def take(self, step: LayoutStep) -> bool:
        """Add as many of a batch's extents as fit in the frame, and return whether all of them did."""
        holders = {block: nodes for block, nodes in step.where.holders.items() if block not in self._holders}
        size_bytes = len(wire.encode(step.extents)) + len(wire.encode((holders, step.where.deferred, step.passes)))
        size_bytes = max(size_bytes, len(step.extents) * _EXTENT_BYTES_MIN)
        if size_bytes > self._budget_bytes:
            return self._take_one_by_one(step)
        self._budget_bytes -= size_bytes
        self._extents += step.extents
        self._holders |= holders
        self._deferred |= step.where.deferred
        self._passes += step.passes
        return True

    def _take_one_by_one(self, step: LayoutStep) -> bool:
        for index, extent in enumerate(step.extents):
            block, tokens = extent.block, step.passes[index : index + 1]
            holders = step.where.holders.get(block)
            is_included = block in (self._deferred if holders is None else self._holders)
            size_bytes = len(wire.encode(extent)) + sum(len(wire.encode(one)) for one in tokens)
            if not is_included:
                size_bytes += len(wire.encode({block: b"" if holders is None else holders}))
            self._budget_bytes -= max(size_bytes, _EXTENT_BYTES_MIN)
            # with no extent at all, the mount would repeat its request forever
            if self._budget_bytes < 0 and self._extents:
                self._cut_at = extent.offset
                return False
            self._extents.append(extent)
            self._passes += tokens
            if holders is None:
                self._deferred[block] = b""
            else:
                self._holders[block] = holders
        return True

    def answer(self, attr: Attr) -> wire.Layout:
        return wire.Layout(
            attr.version, attr.size, self._extents, self._holders, self._deferred, self._passes, self._cut_at
        )
