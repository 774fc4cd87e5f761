"""The moves of rebalancing that are under way. No I/O.

They are kept in memory only. A move that is forgotten leaves at most a surplus replica, which repair drops.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.model import BlockId, NodeId


class Move(NamedTuple):
    """Copy `block` to `target`, then drop it from `source`. `size` is in bytes."""

    block: BlockId
    size: int
    source: NodeId
    target: NodeId


class Moves:
    """The rebalancing moves that are under way.

    `sources` maps each block to the datanode that will drop its replica. `copying` holds the moves whose target has not
    reported yet.
    """

    def __init__(self) -> None:
        self.sources: Final[dict[BlockId, NodeId]] = {}
        self.copying: Final[dict[BlockId, Move]] = {}

    def began(self, move: Move) -> None:
        self.sources[move.block] = move.source
        self.copying[move.block] = move

    def ended(self, node: NodeId, blocks: Iterable[int]) -> None:
        """Record that `node` has copied these blocks or failed to."""
        for block in map(BlockId, blocks):
            if block in self.copying and self.copying[block].target == node:
                del self.copying[block]

    def is_copying_to(self, node: NodeId) -> bool:
        return any(move.target == node for move in self.copying.values())

    def clear(self) -> None:
        self.sources.clear()
        self.copying.clear()
