"""Deletes versions and automatic snapshots when the namenode's disk runs out of space.

In a group, the fullest member's disk counts. Snapshots go whole here, because an evicted file keeps its records.

The store's file never shrinks, but it reuses the pages of deleted history. So history is deleted only while the free
space keeps falling, and in proportion to that: a disk that merely stays low keeps its history.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from heapq import nlargest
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
from dfslib.tree.versions import Version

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
        self._versions_due = 0
        """The number of versions that are still to be dropped."""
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
            self._versions_due = 0
        if share > 0:
            self._versions_due += ceil(share * max(0, self._engine.read(_count_files) - self._versions_due))
        if share > 0 and self._engine.read(partial(_oldest, share)):
            names = ",".join(await self._engine.transact(partial(_remove_oldest, share, self._wall_ns())))
            log.warning(event("automatic snapshots deleted", reason=reason, **free, names=names))
        if count := await self._drop_versions():
            log.warning(event("versions deleted", reason=reason, **free, count=count))

    async def _drop_versions(self) -> int:
        """Drop some of the versions that are due, or of all if there is no space, and return their number."""
        total = 0
        for _ in range(_BATCHES):
            limit = min(_BATCH, self._versions_due) if self.has_space else _BATCH
            choose = partial(_first_to_go, limit, is_any=not self.has_space)
            if not limit or not self._engine.read(choose):
                self._versions_due = 0
                break
            count = await self._engine.transact(partial(_drop, choose, self._wall_ns()))
            self._versions_due = max(0, self._versions_due - count)
            total += count
        return total


def _count_files(txn: ReadTxn) -> int:
    return sum(held.files for _, held in versions.scan_held(txn))


def _first_to_go(limit: int, txn: ReadTxn, *, is_any: bool) -> list[Version]:
    """Return the shortest-lived files of the project that has the most. With `is_any`, any versions will do."""
    start, end = keys.RANKED, prefix_end(keys.RANKED)
    if not is_any:
        counts = nlargest(2, ((held.files, project) for project, held in versions.scan_held(txn)))
        if not counts:
            return []
        (most, project), (second, _) = [*counts, (0, InodeId(0))][:2]
        limit = min(limit, max(1, most // _BATCH, most - second))  # until another project has about as many
        start = keys.ranked_group(project, 0)
        end = prefix_end(keys.ranked_group(project, versions.NO_DATA))
    found = (versions.find(txn, InodeId(keys.last_number(key))) for key, _ in txn.scan(start, end))
    return list(islice((one for one in found if one is not None and (is_any or not one.attr.is_dir)), limit))


def _drop(choose: Callable[[ReadTxn], list[Version]], now_ns: int, txn: Txn) -> int:
    found = choose(txn)
    for one in found:
        versions.drop(txn, one)
    losses.record(txn, [(one.attr.project, Loss(one.time_ns, 1, one.attr.allocated)) for one in found], now_ns)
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
