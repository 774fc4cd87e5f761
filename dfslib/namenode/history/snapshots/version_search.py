"""Finds the versions at a path, and the deleted entries below a directory. Nothing here checks a token's scope.

A path leads through live directories, and also through the removed ones that had the same names.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush, heapreplace
from itertools import chain, islice
from typing import Final, NamedTuple

import msgspec

from dfslib.model import ROOT, Attr, FileType, InodeId, User
from dfslib.namenode.history.snapshots.locating import live_directories
from dfslib.security.modes import LIST, may
from dfslib.tree import keys, records, versions
from dfslib.tree.lookup import is_below
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.tree.versions import Reason, Version

_STEP: Final = 500
"""Records per step: a few milliseconds of the event loop."""
_PARENTS_MAX: Final = 2000
"""If more directories than this have versions, a search walks the live tree instead of starting from them."""
_LIVE: Final = InodeId(0)
_NO_TIME: Final = bytes(9)
"""Follows a live name in place of a NUL and a time, so that it precedes the name's versions."""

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
    """A path that is not live, relative to the top of a search, and some of its versions, newest first.

    If it has more than one step reads, the next step continues with the same path.
    """

    path: tuple[bytes, ...]
    versions: list[Version]


class _Directory(msgspec.Struct):
    """A live directory that is being searched, together with the removed ones that had its path.

    `sources` is a heap of their inode numbers and `_LIVE`, each after a position that its next record does not precede.
    A position is the end of a version's key: the name, a NUL and the time. The other fields describe the name that was
    read last: whether it is live, its pending search if it is a directory, and whether it counts as deleted.
    """

    path: tuple[bytes, ...]
    ino: InodeId
    first: bytes
    sources: list[tuple[bytes, InodeId]]
    name: bytes = b""
    is_live: bool = False
    below: _Directory | None = None
    is_deleted: bool | None = None

    def add(self, source: InodeId) -> None:
        heappush(self.sources, (self.first, source))


class VersionSearch:
    """Finds the deleted entries below the live directory `top`, in the order of their paths, after the path `after`.

    It does not enter deleted directories, nor those that `user` may not list or could not list then. `names` is the
    path of `top`. A step reads a bounded number of records, however many removed directories have had a path.
    """

    def __init__(
        self, txn: ReadTxn, top: InodeId, names: Sequence[bytes], user: User | None, after: Sequence[bytes] = ()
    ) -> None:
        self._user = user
        self._after = tuple(after)
        self._branches = _find_branches(txn) if records.get_directory(txn, top).nlink > 2 else {}
        self._former_tops = RouteSearch(txn, names)
        self._entered = [self._directory((), top)]

    @property
    def is_done(self) -> bool:
        return not self._entered

    def step(self, txn: ReadTxn) -> list[Deleted]:
        """Return the next entries, possibly none."""
        found: list[Deleted] = []
        if not self._former_tops.is_done:
            for route in self._former_tops.step(txn):
                if route[-1].attr.is_dir:
                    self._entered[0].add(route[-1].id)
            return found
        left = _STEP
        while self._entered and left > 0:
            left -= 10 + self._search(txn, self._entered[-1], left, found)
        return found

    def _directory(self, path: tuple[bytes, ...], ino: InodeId) -> _Directory:
        first = self._after[len(path)] if len(self._after) > len(path) and self._after[: len(path)] == path else b""
        return _Directory(path, ino, first, [(first, _LIVE), (first, ino)])

    def _search(self, txn: ReadTxn, directory: _Directory, limit: int, found: list[Deleted]) -> int:
        """Search a directory up to its next subdirectory or the limit, and return the work done, in records."""
        attr = records.find_attr(txn, directory.ino)
        if attr is None or not may(self._user, attr, LIST):
            self._entered.pop()
            return 0
        sources, count = directory.sources, 0
        scans: dict[InodeId, Iterator[tuple[bytes, bytes]]] = {}
        heads: dict[InodeId, tuple[bytes, bytes]] = {}
        while sources and count < limit:
            position, source = sources[0]
            if (scan := scans.get(source)) is None:
                scan = self._scan(txn, attr, source, position)
                record = next(scan, None)
            else:
                record = heads[source]
            if record is not None and record[0] == position:
                name, data = position[: -len(_NO_TIME)], record[1]
                if name != directory.name and directory.below is not None:
                    break
                if data:
                    self._visit(txn, directory, name, None if source == _LIVE else versions.decode(data), found)
                record = next(scan, None)
            count += 1
            if record is None:
                heappop(sources)
            else:
                heapreplace(sources, (record[0], source))
                scans[source], heads[source] = scan, record
        if count >= limit and sources:
            return count
        if directory.below is None:
            self._entered.pop()
        else:
            self._entered.append(directory.below)
            directory.below = None
        return count

    def _scan(self, txn: ReadTxn, directory: Attr, source: InodeId, position: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan a source's positions and records. The record of a live entry is empty unless it may lead to versions."""
        if source != _LIVE:
            prefix = keys.versions_in(source)
            start = len(prefix)
            return ((key[start:], data) for key, data in txn.scan(prefix + position, prefix_end(prefix)))
        first = position.partition(b"\0")[0]
        if self._branches is not None:
            names = self._branches.get(directory.ino, [])
            return ((name + _NO_TIME, name) for name in names[bisect_left(names, first) :])
        if directory.nlink <= 2:
            return iter(())
        prefix = keys.dentries(directory.ino)
        return (
            (keys.name_of(key) + _NO_TIME, data if records.decode_dentry(data).type is FileType.DIRECTORY else b"")
            for key, data in txn.scan(prefix + first, prefix_end(prefix))
        )

    def _visit(
        self, txn: ReadTxn, directory: _Directory, name: bytes, version: Version | None, found: list[Deleted]
    ) -> None:
        """Process the next version in a directory, or the name of a live subdirectory."""
        path = (*directory.path, name)
        if name != directory.name:
            live = records.get_stored_dentry(txn, directory.ino, name)
            directory.name, directory.is_live, directory.is_deleted = name, live is not None, None
            if live is not None and live.type is FileType.DIRECTORY and path != self._after:
                directory.below = self._directory(path, live.ino)
        if version is None or not (self._user is None or may(self._user, version.ancestors[-1].attr, LIST)):
            return
        if directory.below is not None and version.attr.is_dir:
            directory.below.add(version.id)
        if directory.is_deleted is None:
            directory.is_deleted = not directory.is_live and version.reason is Reason.DELETED and path > self._after
        if directory.is_deleted and found and found[-1].path == path:
            found[-1].versions.append(version)
        elif directory.is_deleted:
            found.append(Deleted(path, [version]))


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
