"""Deletes versions and automatic snapshots when the namenode's disk runs out of space.

In a group, the fullest member's disk counts. Snapshots go whole here, because an evicted file keeps its records.

The store's file never shrinks, but it reuses the pages of deleted history. So history is deleted only while the free
space keeps falling, and in proportion to that: a disk that merely stays low keeps its history.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_right
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import islice
from math import ceil
from os import statvfs_result
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.space import losses
from dfslib.namenode.history.space.losses import Loss
from dfslib.runtime.logs import event
from dfslib.tree import keys, versions
from dfslib.tree.projects import NO_PROJECT
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn, prefix_end

log = logging.getLogger("dfs.history")

_LOW_BYTES: Final = 1 << 30
_LOW_SHARE: Final = 10
"""The disk is low with less than a tenth free, up to `_LOW_BYTES`."""
_STEPS: Final = 16
"""The low range is divided into this many steps. In the last two, no history is kept."""
_LAST_STEPS: Final = 2
_BATCH: Final = 100
_BATCHES: Final = 20
"""Versions dropped per transaction, and transactions per round."""


def steps_left(space: statvfs_result) -> int:
    """Return how many steps a disk is from keeping no history. Every disk that is not low has the same number."""
    low = max(1, min(_LOW_BYTES, space.f_blocks * space.f_frsize // _LOW_SHARE))
    return max(0, min(_STEPS, ceil(_STEPS * space.f_bavail * space.f_frsize / low)) - _LAST_STEPS)


class OwnDisk:
    def __init__(
        self,
        engine: MetadataEngine,
        space: Callable[[], statvfs_result],
        wall_ns: Callable[[], int],
        followers: Callable[[], Awaitable[Mapping[str, int]]] | None = None,
    ) -> None:
        """Set up the watch. `space` returns the state of the metadata's file system, or raises OSError.

        `followers` returns the `steps_left` of the group's other members, by URL.
        """
        self._followers = followers
        self._engine = engine
        self._space = space
        self._wall_ns = wall_ns
        self._steps: int | None = None
        self._due: Counter[InodeId] = Counter()
        """By project: the number of versions that are still to be dropped."""
        self.has_space = True
        """Whether automatic snapshots may be taken. Any thread may read it."""

    async def run_once(self) -> None:
        others = {} if self._followers is None else await self._followers()
        try:
            space = self._space()
        except OSError:  # the cluster's health reports that
            return
        steps, url = min([(steps_left(space), ""), *((steps, url) for url, steps in others.items())])
        before = steps if self._steps is None else self._steps
        self.has_space = steps > 0
        share = (before - steps) / before if steps and before else float(not steps)
        is_hovering = steps == before + 1  # one step up is no recovery
        self._steps = before if is_hovering else steps
        reason = f"the disk of namenode {url} is nearly full" if url else "the namenode's disk is nearly full"
        free = {} if url else {"free": space.f_bavail * space.f_frsize}
        if steps > before + 1:
            self._due = Counter()
        elif share > 0 and (steps != before or not self._due):
            self._due = _to_drop(await asyncio.to_thread(self._engine.read, _count), self._due, share)
        if share > 0 and self._engine.read(partial(_oldest, share)):
            names = ",".join(await self._engine.transact(partial(_remove_oldest, share, self._wall_ns())))
            log.warning(event("automatic snapshots deleted", reason=reason, **free, names=names))
        total = 0
        for _ in range(_BATCHES):
            for project, due in self._due.most_common(1):
                limit = min(_BATCH, due)
                total += (count := await self._engine.transact(partial(_drop, project, limit, self._wall_ns())))
                self._due -= Counter({project: count if count == limit else due})
        if total:
            log.warning(event("versions deleted", reason=reason, **free, count=total))


def _count(txn: ReadTxn) -> Counter[InodeId]:
    """Count each project's versions. Links and directories take as much metadata as files."""
    return Counter(keys.ranked_project(key) for key, _ in txn.scan(keys.RANKED, prefix_end(keys.RANKED)))


def _to_drop(counts: Counter[InodeId], due: Counter[InodeId], share: float) -> Counter[InodeId]:
    """Return what to drop so that `share` of the versions that are not `due` go too, from the projects with most."""
    left = counts - due

    def kept_up_to(level: int) -> int:
        return sum(min(level, count) for count in left.values())

    level = bisect_right(range(max(left.values(), default=0) + 1), (1 - share) * left.total(), key=kept_up_to) - 1
    return counts - Counter({project: min(level, count) for project, count in left.items()})


def _drop(project: InodeId, limit: int, now_ns: int, txn: Txn) -> int:
    """Drop a project's shortest-lived files, and then its oldest versions without data. Return their number."""
    ranked = txn.scan(keys.ranked_group(project, 0), keys.ranked_group(InodeId(project + 1), 0))
    found = list(filter(None, (versions.find(txn, InodeId(keys.last_number(key))) for key, _ in islice(ranked, limit))))
    for one in found:
        versions.drop(txn, one)
    losses.record(
        txn, [(project, Loss(one.time_ns, 1, one.attr.allocated)) for one in found if not one.is_evicted], now_ns
    )
    return len(found)


def _oldest(share: float, txn: ReadTxn) -> list[table.Snapshot]:
    """Return this share of the automatic snapshots that hold any history."""
    found = [one for one in table.read_all(txn) if one.is_automatic and rows.exist_from(txn, one.generation)]
    return found[: ceil(share * len(found))]


def _remove_oldest(share: float, now_ns: int, txn: Txn) -> list[str]:
    found = _oldest(share, txn)
    for one in found:
        table.remove(txn, one.generation)
    losses.record(txn, [(NO_PROJECT, Loss(one.superseded_ns or now_ns, snapshots=1)) for one in found], now_ns)
    return [one.name.decode() for one in found]
