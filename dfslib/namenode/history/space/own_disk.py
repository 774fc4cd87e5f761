"""Deletes versions, and then automatic snapshots, when the namenode's disk runs out of space.

The store's file never shrinks, so deleting history frees nothing on the disk: it only leaves pages for the store to
reuse. So while the disk is low, history gives way by as much as the store grows. A disk that other programs fill costs
none. In a group, the fullest member's disk counts.

Snapshots go whole, because an evicted file keeps its records. So they go last, and one at a time.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from heapq import heapify, heapreplace
from itertools import islice
from math import ceil
from os import statvfs_result
from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import freeing, rows, table
from dfslib.namenode.history.space import losses
from dfslib.namenode.history.space.losses import Loss
from dfslib.runtime.logs import event
from dfslib.tree import keys, versions
from dfslib.tree.projects import NO_PROJECT
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, StoreSize, Txn, prefix_end

log = logging.getLogger("dfs.history")

_LOW_BYTES: Final = 1 << 30
_LOW_SHARE: Final = 10
"""The disk is low with less than a tenth free, up to `_LOW_BYTES`. The cluster's health then reports it."""
_STEPS: Final = 16
"""The low range is divided into this many steps. In the last two, no new history is kept."""
_LAST_STEPS: Final = 2
_GIVING_STEPS: Final = _STEPS // 2 - _LAST_STEPS
"""History gives way in the lower half of that range, so that the operator is warned first."""
_RESERVE_BYTES: Final = 16 << 20
"""The free pages that a store needs to go on committing when its disk is full."""
_VERSION_BYTES: Final = 600
"""About what a small file's version takes in the store's pages. If that is less, further growth drops more."""
_BATCH: Final = 100
_DROPPED_MAX: Final = 2000
"""Versions dropped per transaction, and per round."""
_COUNTED_MAX: Final = 20_000
_COUNTED_MIN: Final = 10
"""Keys read per round to compare the projects, and for each project at least."""


def steps_left(space: statvfs_result) -> int:
    """Return how many steps a disk is from keeping no new history. Every disk that is not low has the same number."""
    return max(0, min(_STEPS, ceil(_STEPS * _free_bytes(space) / _low_bytes(space))) - _LAST_STEPS)


def _free_bytes(space: statvfs_result) -> int:
    return space.f_bavail * space.f_frsize


def _low_bytes(space: statvfs_result) -> int:
    return max(1, min(_LOW_BYTES, space.f_blocks * space.f_frsize // _LOW_SHARE))


class OwnDisk:
    def __init__(
        self,
        engine: MetadataEngine,
        space: Callable[[], statvfs_result],
        size: Callable[[], StoreSize],
        wall_ns: Callable[[], int],
        followers: Callable[[], Awaitable[Mapping[str, int]]] | None = None,
    ) -> None:
        """Set up the watch. `space` returns the state of the metadata's file system, or raises OSError.

        `followers` returns the `steps_left` of the group's other members, by URL.
        """
        self._followers = followers
        self._engine = engine
        self._space = space
        self._size = size
        self._wall_ns = wall_ns
        self._peak_bytes: int | None = None
        """The most that the store has used since the disk became low."""
        self._due = 0
        """The number of versions that are still to be dropped."""
        self.has_space = True
        """Whether new versions and automatic snapshots are kept. Any thread may read it."""

    def record_unkept(self, txn: Txn) -> None:
        """Record that a transaction makes no version of an entry, because the disk has no space."""
        now_ns = self._wall_ns()
        losses.record(txn, [(NO_PROJECT, Loss(now_ns, unkept=1))], now_ns)
        losses.record_gap(txn, now_ns)

    async def run_once(self) -> None:
        others = {} if self._followers is None else await self._followers()
        try:
            space = self._space()
        except OSError:  # the cluster's health reports that
            return
        steps, url = min([(steps_left(space), ""), *((steps, url) for url, steps in others.items())])
        self.has_space = steps > 0
        if steps > _GIVING_STEPS:
            self._peak_bytes, self._due = None, 0
            return
        size = self._size()
        peak_bytes = size.used_bytes if self._peak_bytes is None else self._peak_bytes
        self._peak_bytes = max(peak_bytes, size.used_bytes)
        self._due += ceil((self._peak_bytes - peak_bytes) / _VERSION_BYTES)
        if self._followers is None:  # a group cannot commit on a full disk, whatever pages are free
            reserve_bytes = min(_RESERVE_BYTES, _low_bytes(space) * _LAST_STEPS // _STEPS)
            self._due = max(self._due, ceil((reserve_bytes - _free_bytes(space) - size.free_bytes) / _VERSION_BYTES))
        if self._due:
            reason = f"the disk of namenode {url} is nearly full" if url else "the namenode's disk is nearly full"
            await self._give_way(partial(event, reason=reason, **({} if url else {"free": _free_bytes(space)})))

    async def _give_way(self, describe: Callable[..., str]) -> None:
        """Drop some of the versions that are due or, if there are none, delete a snapshot instead."""
        counts = await asyncio.to_thread(self._engine.read, _count)
        chosen = sorted(islice(_from_largest(counts), min(self._due, _DROPPED_MAX)))
        for start in range(0, len(chosen), _BATCH):
            batch = Counter(chosen[start : start + _BATCH])
            count = await self._engine.transact(partial(_drop, batch, self._wall_ns()))
            self._due -= batch.total()
            log.warning(describe("versions deleted", count=count))
        if self._engine.read(freeing.has_work) or counts:
            return
        if self._engine.read(_oldest) and (name := await self._engine.transact(partial(_remove, self._wall_ns()))):
            log.warning(describe("automatic snapshot deleted", name=name))
        self._due = 0


def _count(txn: ReadTxn) -> dict[InodeId, int]:
    """Count each project's versions. Of a project with many, only the files are counted, from their stored sum."""
    projects = list(_scan_projects(txn))
    limit = max(_COUNTED_MIN, _COUNTED_MAX // max(1, len(projects)))
    counts: dict[InodeId, int] = {}
    for project in projects:
        count = sum(1 for _ in islice(_scan_ids(txn, project), limit))
        counts[project] = count if count < limit else max(count, versions.get_held(txn, project).files)
    return counts


def _scan_projects(txn: ReadTxn) -> Iterator[InodeId]:
    start = keys.RANKED
    while (found := next(txn.scan(start, prefix_end(keys.RANKED)), None)) is not None:
        yield (project := keys.ranked_project(found[0]))
        start = keys.ranked_group(InodeId(project + 1), 0)


def _scan_ids(txn: ReadTxn, project: InodeId) -> Iterator[InodeId]:
    """Yield a project's shortest-lived files, and then its oldest versions without data."""
    for key, _ in txn.scan(keys.ranked_group(project, 0), keys.ranked_group(InodeId(project + 1), 0)):
        yield InodeId(keys.last_number(key))


def _from_largest(counts: Mapping[InodeId, int]) -> Iterator[InodeId]:
    """Yield a project for each version, always the one that has most left."""
    heap = [(-count, project) for project, count in counts.items()]
    heapify(heap)
    while heap and heap[0][0]:
        yield heapreplace(heap, (heap[0][0] + 1, heap[0][1]))[1]


def _drop(counts: Mapping[InodeId, int], now_ns: int, txn: Txn) -> int:
    """Drop this many versions of each project, and return how many there were."""
    ids = [one for project, count in counts.items() for one in islice(_scan_ids(txn, project), count)]
    found = list(filter(None, (versions.find(txn, one) for one in ids)))
    for one in found:
        versions.drop(txn, one)
    lost = [(one.attr.project, Loss(one.time_ns, 1, one.attr.allocated)) for one in found if not one.is_evicted]
    losses.record(txn, lost, now_ns)
    losses.record_gap(txn, max((one.time_ns for one in found), default=0))
    return len(found)


def _oldest(txn: ReadTxn) -> table.Snapshot | None:
    """Return the oldest automatic snapshot, if it holds any history."""
    found = next((one for one in table.read_all(txn) if one.is_automatic), None)
    return found if found is not None and rows.exist_from(txn, found.generation) else None


def _remove(now_ns: int, txn: Txn) -> str:
    """Delete the `_oldest` snapshot, and return its name, or "" if there is none."""
    if (found := _oldest(txn)) is None:
        return ""
    table.remove(txn, found.generation)
    losses.record(txn, [(NO_PROJECT, Loss(found.superseded_ns or now_ns, snapshots=1))], now_ns)
    return found.name.decode()
