"""A paged listing of a volume's blocks that tolerates concurrent changes."""

from __future__ import annotations

import bisect
from array import array


class Listing:
    """Pages of block IDs.

    `found` is the sorted snapshot, at 8 bytes per block. `recent` holds the blocks published since.
    """

    def __init__(self) -> None:
        self.found: array[int] = array("Q")
        self.recent: set[int] = set()

    def page(self, after: int, limit: int) -> tuple[list[int], bool]:
        """Return the next `limit` IDs above `after`, plus recent ones in that range, and whether the listing ends."""
        first = bisect.bisect_right(self.found, after)
        ids = self.found[first : first + limit].tolist()
        last = first + limit >= len(self.found)
        newer = {block for block in set(self.recent) if block > after and (last or block <= ids[-1])}
        return sorted(newer.union(ids)), last
