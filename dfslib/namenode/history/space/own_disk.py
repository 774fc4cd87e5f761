"""Deletes automatic snapshots when the namenode's disk runs out of space. In a group, the fullest member's counts.

The store's file never shrinks, but it reuses the pages of deleted history. So snapshots are deleted only while the free
space keeps falling, and in proportion to that: a disk that merely stays low keeps its history.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from math import ceil
from os import statvfs_result
from typing import Final

from dfslib.namenode.history.snapshots import rows, table
from dfslib.runtime.logs import event
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn

log = logging.getLogger("dfs.snapshots")

_LOW_BYTES: Final = 1 << 30
_LOW_SHARE: Final = 10
"""The disk is low with less than a tenth free, up to `_LOW_BYTES`."""
_STEPS: Final = 16
"""The low range is divided into this many steps. In the last two, no history is kept."""
_LAST_STEPS: Final = 2


def steps_left(space: statvfs_result) -> int:
    """Return how many steps a disk is from keeping no history. Every disk that is not low has the same number."""
    low = max(1, min(_LOW_BYTES, space.f_blocks * space.f_frsize // _LOW_SHARE))
    return max(0, min(_STEPS, ceil(_STEPS * space.f_bavail * space.f_frsize / low)) - _LAST_STEPS)


class OwnDisk:
    def __init__(
        self,
        engine: MetadataEngine,
        space: Callable[[], statvfs_result],
        followers: Callable[[], Awaitable[Mapping[str, int]]] | None = None,
    ) -> None:
        """Set up the watch. `space` returns the state of the metadata's file system, or raises OSError.

        `followers` returns the `steps_left` of the group's other members, by URL.
        """
        self._followers = followers
        self._engine = engine
        self._space = space
        self._steps: int | None = None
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
        if share > 0 and self._engine.read(partial(_oldest, share)):
            names = ",".join(await self._engine.transact(partial(_remove_oldest, share)))
            reason = f"the disk of namenode {url} is nearly full" if url else "the namenode's disk is nearly full"
            free = {} if url else {"free": space.f_bavail * space.f_frsize}
            log.warning(event("automatic snapshots deleted", reason=reason, **free, names=names))
        is_hovering = steps == before + 1  # one step up is no recovery
        self._steps = before if is_hovering else steps


def _oldest(share: float, txn: ReadTxn) -> list[table.Snapshot]:
    """Return this share of the automatic snapshots that hold any history."""
    found = [one for one in table.read_all(txn) if one.is_automatic and rows.exist_from(txn, one.generation)]
    return found[: ceil(share * len(found))]


def _remove_oldest(share: float, txn: Txn) -> list[str]:
    found = _oldest(share, txn)
    for one in found:
        table.remove(txn, one.generation)
    return [one.name.decode() for one in found]
