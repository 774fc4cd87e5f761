"""Describes projects for clients, and keeps a recent list for the metrics and the health model."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from dfslib.model import ROOT, InodeId
from dfslib.namenode.access.permissions import reaches
from dfslib.namenode.operations.principal import ANYBODY, Principal
from dfslib.tree import projects, records
from dfslib.tree.exports import scan_exports
from dfslib.tree.lookup import is_below
from dfslib.tree.projects import Phase, ProjectRecord
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn
from dfslib.wire.attributes import exact_text
from dfslib.wire.projects import ProjectBody, State

_STATES: Final[dict[Phase | None, State]] = {None: "ready", Phase.MARKING: "marking", Phase.REMOVING: "removing"}

HistoryOf = Callable[[InodeId], tuple[int, int]]
"""Returns a project's `history_bytes` and `kept_bytes`, as last measured."""


def list_projects(txn: ReadTxn, directory: InodeId = ROOT, who: Principal = ANYBODY) -> list[ProjectBody]:
    """Return the project that contains a directory or the projects below it, as far as the client may see them."""
    if found := containing(txn, directory, who):
        return found
    known = {ROOT: False} | {directory: True}
    return _describe(txn, [one for one in projects.scan_projects(txn) if is_below(txn, one[0], known)], who)


def containing(txn: ReadTxn, directory: InodeId, who: Principal) -> list[ProjectBody]:
    """Return the project that contains a directory, as a list of at most one."""
    attr = records.find_attr(txn, directory)
    if attr is None or (record := projects.find_project(txn, project := projects.enclosing(txn, attr))) is None:
        return []
    return _describe(txn, [(project, record)], who)


def _describe(txn: ReadTxn, found: Sequence[tuple[InodeId, ProjectRecord]], who: Principal) -> list[ProjectBody]:
    """Describe those projects that are in the tree, and that contain the client's scope or lie in it."""
    paths: dict[InodeId, tuple[bytes, ...] | None] = {ROOT: ()}
    exports = Counter(records.get_attr(txn, ino).project for ino, _ in scan_exports(txn))
    bodies = []
    for project, record in found:
        names = _names_of(txn, project, paths)
        if names is None or not who.scope.overlaps(names) or not reaches(txn, who.user, project):
            continue
        path, path_bytes = exact_text(b"/" + b"/".join(names))
        usage, state = record.usage, _STATES[projects.find_phase(txn, project)]
        bodies.append(
            ProjectBody(
                id=project, path=path, path_bytes=path_bytes, state=state, bytes=usage.bytes + record.version_bytes,
                files=usage.files, directories=usage.directories, max_bytes=record.max_bytes,
                max_files=record.max_files, unnamed_bytes=usage.orphan_bytes, charged_bytes=record.charged_bytes,
                shared_files=record.shared, exports=exports[project],
            )
        )  # fmt: skip
    return sorted(bodies, key=lambda body: body.path)


def _names_of(
    txn: ReadTxn, directory: InodeId, known: dict[InodeId, tuple[bytes, ...] | None]
) -> tuple[bytes, ...] | None:
    """Return the components of a directory's path, or None if it was removed. `known` caches the answers."""
    below = []
    while directory not in known:
        if (place := next(records.scan_names(txn, directory), None)) is None:
            known[directory] = None
        else:
            below.append((directory, place[1]))
            directory = place[0]
    names = known[directory]
    for one, name in reversed(below):
        names = known[one] = None if names is None else (*names, name)
    return names


def with_history(found: Sequence[ProjectBody], history: HistoryOf) -> list[ProjectBody]:
    """Add the measured history to descriptions of projects."""
    sizes = ((one, *history(InodeId(one.id))) for one in found)
    return [replace(one, history_bytes=held, kept_bytes=kept) for one, held, kept in sizes]


class RecentProjects:
    """All projects as of the last `run_once`. Listing thousands takes too long for every status request."""

    def __init__(self, engine: MetadataReader, history: HistoryOf) -> None:
        self._engine = engine
        self._history = history
        self.projects: Sequence[ProjectBody] = ()

    async def run_once(self) -> None:
        has_any = self._engine.read(projects.count_projects)
        found = await asyncio.to_thread(self._engine.read, list_projects) if has_any else ()
        self.projects = with_history(found, self._history)
