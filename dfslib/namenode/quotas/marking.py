"""The background walk that sets the project ids below a project that is being created or removed.

Its queue of directories is in the metadata, and each step is one bounded transaction. So any namenode can continue it,
and steps may run concurrently. tree/projects.py has the rules that keep moved entries from escaping it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.model import InodeId
from dfslib.namenode.operations.service import Service
from dfslib.runtime.logs import event
from dfslib.tree import keys, projects, records, uploads
from dfslib.tree.projects import NO_PROJECT, Phase
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn, Txn, prefix_end

log = logging.getLogger("dfs.projects")

_BATCH: Final = 256
"""Entries per transaction: a few milliseconds of the writer's time."""


def step(txn: Txn, project: InodeId, limit: int = _BATCH) -> bool:
    """Do the next part of a project's change. Return False if there is nothing to do now."""
    phase = projects.find_phase(txn, project)
    if phase is None:
        return False
    left = limit
    while left > 0 and (queued := _first_queued(txn, project)) is not None:
        left -= _mark_entries(txn, project, *queued, left)
    if left < limit:
        return True
    if phase is Phase.REMOVING and (record := projects.find_project(txn, project)) is not None:
        if record.usage.files > 1:  # the rest is in removed trees, which the garbage collector is about to free
            return False
        if record.usage.orphans:
            return _release_orphans(txn, project, limit)
        records.put_attr(txn, replace(records.get_attr(txn, project), project=NO_PROJECT))
        projects.delete_project(txn, project)
    projects.end_change(txn, project)
    return True


def _first_queued(txn: ReadTxn, project: InodeId) -> tuple[InodeId, bytes] | None:
    """Return a queued directory, and the name up to which its entries are done."""
    found = next(txn.scan(keys.unmarked(project, InodeId(0)), prefix_end(keys.phase(project))), None)
    return None if found is None else (InodeId(keys.last_number(found[0])), found[1])


def _mark_entries(txn: Txn, project: InodeId, directory: InodeId, after: bytes, limit: int) -> int:
    """Set the ids of up to `limit` entries of a queued directory, and return the amount of work done."""
    entries = list(islice(records.scan_dentries(txn, directory, after), limit))
    if entries:
        wanted = projects.wanted(txn, records.get_directory(txn, directory))
        for _, dentry in entries:
            projects.assign(txn, records.named_attr(txn, dentry.ino), wanted)
    if len(entries) < limit:
        txn.delete(keys.unmarked(project, directory))
    else:
        txn.put(keys.unmarked(project, directory), entries[-1][0])
    return len(entries) + 1


def _release_orphans(txn: Txn, project: InodeId, limit: int) -> bool:
    """Clear the id of open unlinked files and unfinished uploads: a new project here would have the same id."""
    found = list(islice(projects.scan_orphans(txn, project), limit))
    for attr in found:
        uploads.forget_target(txn, attr)
        records.put_attr(txn, replace(attr, project=NO_PROJECT))
    return bool(found)


class Marker:
    """Runs the walks. `finished` is called whenever one has ended."""

    def __init__(self, engine: MetadataReader, service: Service, finished: Callable[[], None]) -> None:
        self._engine = engine
        self._service = service
        self._finished = finished

    async def run_once(self) -> None:
        """Advance all changing projects in turn, until none can make progress."""
        while any([await self.advance(one) for one in self._engine.read(_changing)]):
            pass

    async def advance(self, project: InodeId) -> bool:
        """Run one step, and return whether another may follow at once."""
        if not await self._service.transact(partial(step, project=project)):
            return False
        if self._engine.read(lambda txn: projects.find_phase(txn, project)) is not None:
            return True
        log.info(event("project change finished", project=project))
        self._finished()
        return False


def _changing(txn: ReadTxn) -> list[InodeId]:
    found = [NO_PROJECT]
    while (project := projects.first_changing(txn, found[-1])) is not None:
        found.append(project)
    return found[1:]
