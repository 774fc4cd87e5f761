"""Finds the versions at a path, and the deleted entries below a directory. Nothing here checks a token's scope.

A path leads through live directories, and also through the removed ones that had the same names.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Final, NamedTuple

from dfslib.model import ROOT, FileType, InodeId, User
from dfslib.namenode.history.snapshots.locating import live_directories
from dfslib.security.modes import LIST, may
from dfslib.tree import keys, records, versions
from dfslib.tree.lookup import is_below
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.versions import Reason, Version

_STEP: Final = 500
"""Names per step: a few milliseconds of the event loop."""
_PARENTS_MAX: Final = 2000
"""If more directories than this have versions, a search walks the live tree instead of starting from them."""

Route = tuple[Version, ...]
"""A version, preceded by the removed directories through which a path leads to it."""


class _Place(NamedTuple):
    """A directory at this depth of a path, in which the versions before `before_ns` are still to be read."""

    depth: int
    ino: InodeId
    route: Route = ()
    before_ns: int | None = None


class RouteSearch:
    """Finds all versions at a path, in no particular order. Raises as `live_directories`.

    S3 removes a prefix whenever it becomes empty, so a path can lead through any number of removed directories.
    """

    def __init__(self, txn: ReadTxn, names: Sequence[bytes]) -> None:
        self._names = names
        self._waiting = [_Place(depth, one.ino) for depth, one in enumerate(live_directories(txn, names)[: len(names)])]

    @property
    def is_done(self) -> bool:
        return not self._waiting

    def step(self, txn: ReadTxn) -> list[Route]:
        """Return the next routes, possibly none."""
        found: list[Route] = []
        left = _STEP
        while self._waiting and left > 0:
            depth, ino, route, before_ns = place = self._waiting.pop()
            some = list(islice(versions.scan_name(txn, ino, self._names[depth], before_ns), left))
            if len(some) == left:
                self._waiting.append(place._replace(before_ns=some[-1].time_ns))
            if depth == len(self._names) - 1:
                found += [(*route, one) for one in some]
            else:
                self._waiting += [_Place(depth + 1, one.id, (*route, one)) for one in some if one.attr.is_dir]
            left -= 1 + len(some)
        return found


def route_through(txn: ReadTxn, names: Sequence[bytes], version_id: InodeId) -> Route | None:
    """Return the route to a path that ends with this version, or passes it and then takes the newest ones, or None."""
    depths = {one.ino: depth for depth, one in enumerate(live_directories(txn, names))}
    route: list[Version] = []
    while not route or route[0].parent not in depths:
        if len(route) == len(names) or (above := versions.find(txn, route[0].parent if route else version_id)) is None:
            return None
        route.insert(0, above)
    names = names[depths[route[0].parent] :]
    if [one.name for one in route] != list(names[: len(route)]):
        return None
    for name in names[len(route) :]:
        if (below := next(versions.scan_name(txn, route[-1].id, name), None)) is None:
            return None
        route.append(below)
    return tuple(route)


def is_settled_around(txn: ReadTxn, names: Sequence[bytes]) -> bool:
    """Return whether no recursive delete or move above, at or below a path has versions still to make or pass on."""
    pending = list(islice(chain(records.scan_state(txn, keys.REAPED), records.scan_state(txn, keys.ABANDONED)), _STEP))
    if not pending or len(pending) == _STEP:
        return not pending
    live = [one.ino for one in live_directories(txn, names)]
    known = {ROOT: False} | {live[-1]: True}
    for number, heir in pending:
        if heir and (heir in live or is_below(txn, InodeId(heir), known)):
            return False
        if (removed := versions.find(txn, InodeId(number))) is not None:
            is_along = all(a == b for a, b in zip(removed.path.split(b"/")[1:], names, strict=False))
            if is_along or any(one.ino == live[-1] for one in removed.ancestors):
                return False
    return True


class Deleted(NamedTuple):
    """A path that is not live, relative to the top of a search, and its versions, newest first."""

    path: tuple[bytes, ...]
    versions: list[Version]


class _Directory(NamedTuple):
    """A live directory, the removed ones that had its path, and the last name that was searched in them."""

    path: tuple[bytes, ...]
    ino: InodeId
    removed: Sequence[InodeId]
    after: bytes = b""


class VersionSearch:
    """Finds the deleted entries below the live directory `top`, in the order of their paths, after the path `after`.

    It does not enter deleted directories, nor those that `user` may not list or could not list then. `removed` are
    the former directories at the path of `top`.
    """

    def __init__(
        self, txn: ReadTxn, top: InodeId, removed: Sequence[InodeId], user: User | None, after: Sequence[bytes] = ()
    ) -> None:
        self._user = user
        self._after = tuple(after)
        self._branches = _find_branches(txn) if records.get_directory(txn, top).nlink > 2 else {}
        self._waiting = [_Directory((), top, removed)]

    @property
    def is_done(self) -> bool:
        return not self._waiting

    def step(self, txn: ReadTxn) -> list[Deleted]:
        """Return the next entries, possibly none."""
        found: list[Deleted] = []
        left = _STEP
        while self._waiting and left > 0:
            left -= 10 + self._search(txn, self._waiting.pop(), left, found)
        return found

    def _search(self, txn: ReadTxn, directory: _Directory, limit: int, found: list[Deleted]) -> int:
        """Search a directory up to its next subdirectory or the limit, and return the number of names read."""
        count = 0
        for count, (name, old) in enumerate(self._names(txn, directory), 1):
            path, rest = (*directory.path, name), directory._replace(after=name)
            live = records.get_stored_dentry(txn, directory.ino, name) if old is not None else None
            if live is not None and live.type is FileType.DIRECTORY and path != self._after:
                self._waiting += [rest, _Directory(path, live.ino, [one.id for one in old or () if one.attr.is_dir])]
                break
            if live is None and old and old[0].reason is Reason.DELETED and path > self._after:
                found.append(Deleted(path, old))
            if count == limit:
                self._waiting.append(rest)
                break
        return count

    def _names(self, txn: ReadTxn, directory: _Directory) -> Iterator[tuple[bytes, list[Version] | None]]:
        """Yield the names that have versions or lead to some, with their versions. Other names may come with None."""
        attr = records.find_attr(txn, directory.ino)
        if attr is None or not may(self._user, attr, LIST):
            return
        depth, after = len(directory.path), directory.after
        first = self._after[depth] if len(self._after) > depth and self._after[:depth] == directory.path else b""
        after = max(after, _name_before(first))
        each: list[Iterator[tuple[bytes, Version | bool]]] = [
            ((one.name, one) for one in versions.scan_directory(txn, ino, after))
            for ino in (directory.ino, *directory.removed)
        ]
        if self._branches is not None:
            each.append((name, True) for name in self._branches.get(directory.ino, ()) if name > after)
        elif attr.nlink > 2:
            entries = records.scan_dentries(txn, directory.ino, after)
            each.append((name, dentry.type is FileType.DIRECTORY) for name, dentry in entries)
        for name, group in groupby(merge(*each, key=itemgetter(0)), itemgetter(0)):
            items = [item for _, item in group if item]
            old = [one for one in items if isinstance(one, Version) and self._could_list(one)]
            yield name, sorted(old, key=lambda one: -one.time_ns) if items and name >= first else None

    def _could_list(self, version: Version) -> bool:
        return self._user is None or may(self._user, version.ancestors[-1].attr, LIST)


def _name_before(name: bytes) -> bytes:
    """Return a name that sorts shortly before `name`, or nothing."""
    return name[:-1] + bytes([name[-1] - 1]) + b"\xff" if name and name[-1] > 1 else name[:-1]


def _find_branches(txn: ReadTxn) -> dict[InodeId, list[bytes]] | None:
    """Return the sorted names that lead to the live directories with versions, or None if there are too many."""
    parents = list(islice(_scan_parents(txn), _PARENTS_MAX + 1))
    if len(parents) > _PARENTS_MAX:
        return None
    branches: dict[InodeId, list[bytes]] = {}
    seen = {ROOT}
    for directory in parents:
        while directory not in seen and (place := next(records.scan_names(txn, directory), None)) is not None:
            seen.add(directory)
            directory, name = place
            branches.setdefault(directory, []).append(name)
    return {ino: sorted(names) for ino, names in branches.items()}


def _scan_parents(txn: ReadTxn) -> Iterator[InodeId]:
    parent = versions.next_parent(txn)
    while parent is not None:
        yield parent
        parent = versions.next_parent(txn, parent)
