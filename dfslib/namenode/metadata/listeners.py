"""Who is told of commits, each on its own: one that fails takes nothing from the others."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from dfslib.namenode.metadata.engine import Follower, Journal, Upcoming, Watch, Writes

log = logging.getLogger("dfs.metadata")


class Listeners:
    """What every engine does of `MetadataEngine.journal`, `watch` and `follow`."""

    def __init__(self) -> None:
        self.journal: Journal | None = None
        self.watches: list[Watch] = []
        self.follower: Follower | None = None

    def prepare(self, commit: Upcoming) -> None:
        """Of a commit that is going to be durable, unless it fails."""
        if self.follower is not None:
            try:
                self.follower.upcoming(commit)
            except Exception:
                log.exception("the follower of commits failed at commit %d", commit.head.number)

    def tell(self, number: int, writes: Writes, each: Sequence[tuple[object, Writes]]) -> None:
        """Of commit `number`, durable by now: `writes` are all its changes, `each` those of its transactions."""
        if self.follower is not None:
            try:
                self.follower.committed(number)
            except Exception:
                log.exception("the follower of commits failed behind commit %d", number)
        if self.journal is not None:
            try:
                self.journal(number, writes)
            except Exception:
                log.exception("the journal of commits failed at commit %d", number)
        for watch in self.watches:
            try:
                watch(each)
            except Exception:
                log.exception("the watch of commits failed at commit %d", number)
