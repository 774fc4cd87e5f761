"""Generates unique, increasing block ids from the time and random bits."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from dfslib.model import BlockId

_RANDOM_BITS = 20


class BlockIds:
    """Generates block ids: 44 bits of milliseconds and 20 random bits, always greater than the previous id.

    The time comes first so that blocks written together are adjacent in the metadata. The random bits prevent
    collisions after a restart with the clock set back, or after a metadata restore.
    """

    def __init__(self, wall_ns: Callable[[], int], chance: Random) -> None:
        """Create a generator. `chance` must be the system's random source if several processes generate ids."""
        self._wall_ns = wall_ns
        self._chance = chance
        self._last = 0

    def __call__(self) -> BlockId:
        now = (self._wall_ns() // 1_000_000) << _RANDOM_BITS | self._chance.getrandbits(_RANDOM_BITS)
        self._last = max(now, self._last + 1)
        return BlockId(self._last)


def written_ns(block: BlockId) -> int:
    """Return when a block's id was generated, in nanoseconds since the epoch."""
    return (block >> _RANDOM_BITS) * 1_000_000
