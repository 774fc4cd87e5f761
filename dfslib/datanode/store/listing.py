"""A paged listing of a volume's blocks that tolerates concurrent changes."""

from __future__ import annotations

import bisect
from array import array


class Listing:
    """A sorted listing of a volume's block IDs that is read page by page.

    `found` is the snapshot taken at the start, at 8 bytes per block. `recent` holds the blocks stored since.
    """

    def __init__(self) -> None:
        self.found: array[int] = array("Q")
        self.recent: set[int] = set()

    def page(self, after: int, limit: int) -> tuple[list[int], bool]:
        """Return the next page of block IDs above `after`, and whether it is the last page.

        A page has up to `limit` IDs from the snapshot, plus the blocks in the same ID range that were stored since.
        """
        first = bisect.bisect_right(self.found, after)
        ids = self.found[first : first + limit].tolist()
        last = first + limit >= len(self.found)
        newer = {block for block in set(self.recent) if block > after and (last or block <= ids[-1])}
        return sorted(newer.union(ids)), last
