"""Builds the one list of versions and snapshots that all clients show: of a path, or of what was deleted below it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final, Literal, NamedTuple

import msgspec

from dfslib.errors import NotADirectory, NotFound
from dfslib.model import ROOT, Attr, InodeId
from dfslib.namenode.api.http.history.versions import ROUTES_MAX, Version, Versions, newest_first
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.history.snapshots.differences import DeletionSearch, RelativePath, Window
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.namenode.history.snapshots.tree_size import TreeSize
from dfslib.namenode.history.snapshots.version_search import VersionSearch
from dfslib.namenode.operations.by_path.paths import ClientPath
from dfslib.security.modes import LIST, require
from dfslib.tree import users
from dfslib.tree import versions as kept
from dfslib.tree.lookup import is_below
from dfslib.tree.tokens import find_token
from dfslib.tree.transactions.engine import MetadataReader, ReadTxn
from dfslib.wire.attributes import attr_body, exact_text
from dfslib.wire.snapshots import LOST_DATA, ContentsBody, RemovalBody, VersionBody, VersionsBody

_COUNTED_MAX: Final = 20_000
"""Entries that are counted for the sizes of all directories in one answer: a few tenths of a second."""
_COUNTED_MIN: Final = 20
"""But each directory may have this many."""
_STEP: Final = 200
_STEPS_MAX: Final = 200
"""Steps of the search for versions in one request: about 100,000 records, or a second."""
_REASONS: Final[dict[kept.Reason, Literal["deleted", "replaced", "truncated"]]] = {
    kept.Reason.DELETED: "deleted",
    kept.Reason.REPLACED: "replaced",
    kept.Reason.TRUNCATED: "truncated",
}


class _Item(NamedTuple):
    """One row: what `path` had in `source`, or has now, and the record of its removal if that was kept."""

    path: bytes
    attr: Attr
    source: Version | None
    removal: kept.Version | None = None


class Search(msgspec.Struct):
    """How far a list of the deleted entries below `top` has come. All paths up to `after` are done.

    `found` has the later paths that `versions` has returned, in order. `shown` is the last for which the client could
    reach a version.
    """

    top: InodeId
    versions: VersionSearch
    after: RelativePath
    found: dict[RelativePath, Version] = {}
    shown: RelativePath = ()
    steps: int = 0
    is_done: bool = False


class Page(NamedTuple):
    """Deleted entries, and the paths of those that have lost their data. Unless `last` is None, more may follow it.

    `search` is set if it would be expensive to start again from `last`.
    """

    entries: list[VersionBody]
    missing: list[str]
    last: RelativePath | None
    search: Search | None


class Listing:
    """The lists for one request's path."""

    def __init__(self, engine: MetadataReader, path: ClientPath, versions: Versions) -> None:
        self._engine = engine
        self._raw = path.target.raw
        self._user = path.who.user
        self._versions = versions

    async def history(self) -> VersionsBody:
        """Return the live entry and its older versions, newest first. Raises NotFound if there is none."""
        live, found = self._versions.live, await self._versions.timeline()
        items = _distinct(self._raw, [one for one in found if one.has_data], live)
        if not items and found:
            raise NotFound(f"the path does not exist, and {LOST_DATA}")
        if not items:
            raise NotFound("the path does not exist, and no version or snapshot has it")
        return VersionsBody(await self._bodies(items), more=len(found) == ROUTES_MAX)

    async def deleted(self, after: RelativePath, limit: int, search: Search | None = None) -> Page:
        """Return up to `limit` deleted entries after the path `after`. `search` is that of the previous page."""
        if (top := self._versions.live) is None:
            raise NotFound
        if not top.is_dir:
            raise NotADirectory
        require(self._user, top, LIST)
        if search is None or search.top != top.ino:
            begin = partial(VersionSearch, top=top.ino, names=self._versions.names, user=self._user, after=after)
            search = Search(top.ino, self._engine.read(begin), after)
        items = await self._deleted_items(search, limit)
        bodies = await self._bodies([one for one in items.values() if one is not None])
        missing = [exact_text(self._full_path(path))[0] for path, one in items.items() if one is None]
        # The client may not see every path that is found, so only one that it gets can be where it continues.
        last = None if search.is_done else next(reversed(items), after)
        return Page(bodies, missing, last, search if last is not None and search.steps >= _STEPS_MAX else None)

    async def _deleted_items(self, search: Search, limit: int) -> dict[RelativePath, _Item | None]:
        """Return the rows of the next deleted paths, with None for a file that has lost its data."""
        items: dict[RelativePath, _Item | None] = {}
        batch, last_step, of_versions = max(limit + 1, _STEP), search.steps + _STEPS_MAX, search.found
        while True:
            while not search.versions.is_done and len(of_versions) < batch and search.steps < last_step:
                self._search_versions(search)
                await asyncio.sleep(0)
            if (is_cut := not search.versions.is_done) and not of_versions:
                return items
            known = {path: one.time_ns for path, one in of_versions.items() if one.has_data}
            window = Window(search.after, next(reversed(of_versions)) if is_cut else (), known)
            of_snapshots = await self._deleted_from_snapshots(search.top, window, batch)
            paths = sorted([*of_versions, *(of_snapshots.keys() - of_versions.keys())])[:batch]
            for count, path in enumerate(paths):
                if found := await self._sources(path, of_versions.get(path), of_snapshots.get(path, ())):
                    if len(items) == limit:
                        return items
                    items[path] = self._deleted_item(path, found)
                search.after = path
                of_versions.pop(path, None)
                if path in of_snapshots or count % _STEP == 0:
                    await asyncio.sleep(0)
            if not is_cut and len(paths) < batch:
                search.is_done = True
                return items

    async def _sources(
        self, path: RelativePath, version: Version | None, snapshots: Sequence[Snapshot]
    ) -> list[Version]:
        """Return what a deleted path can be restored from, newest first, or nothing if it was only renamed."""
        found = [] if version is None else [version]
        if version is None or not version.has_data:
            found = list(filter(None, self._versions.show(await self._versions.routes(path, _STEP))))
        for snapshot in reversed(snapshots):
            if (in_snapshot := self._versions.find_permitted(snapshot, path)) is not None and in_snapshot.has_data:
                return newest_first([in_snapshot, *found])
        return found if found and found[0].is_as_deleted else []

    def _deleted_item(self, path: RelativePath, found: Sequence[Version]) -> _Item | None:
        """Return the row for what a restore without a source would choose."""
        if (chosen := self._versions.latest(found)) is None:
            return None
        return _Item(self._full_path(path), chosen.attr, chosen, chosen.route[-1] if chosen.route else None)

    def _full_path(self, path: RelativePath) -> bytes:
        return b"/".join([self._raw.rstrip(b"/"), *path])

    def _search_versions(self, search: Search) -> None:
        """Take a step, and add the deleted paths that have a version for the client, each with the newest."""
        search.steps += 1
        for path, version in self._versions.show_step(search.versions):
            if path != search.shown:
                search.shown = path
                if version.is_as_deleted:
                    search.found[path] = version

    async def _deleted_from_snapshots(
        self, top: InodeId, window: Window, limit: int
    ) -> dict[RelativePath, list[Snapshot]]:
        """Return the first `limit` deleted paths that snapshots have, each with some of them, oldest first."""
        tops = dict.fromkeys(self._engine.read(partial(_snapshots_below, top)), top)
        tops |= {one.snapshot: one.ino for one in await self._versions.all() if one.snapshot and one.attr.is_dir}
        tops = dict(sorted(tops.items(), key=lambda pair: pair[0].generation))
        search = self._engine.read(lambda txn: DeletionSearch(txn, top, tops, self._user, window))
        found: dict[RelativePath, list[Snapshot]] = {}
        while not search.is_done:
            for path, snapshot in self._engine.read(search.step):
                found.setdefault(path, []).append(snapshot)
            if len(found) > 2 * limit:
                found = {path: found[path] for path in sorted(found)[:limit]}
            await asyncio.sleep(0)
        return {path: found[path] for path in sorted(found)[:limit]}

    async def _bodies(self, items: Sequence[_Item]) -> list[VersionBody]:
        bodies: list[VersionBody] = []
        left, directories = _COUNTED_MAX, sum(one.attr.is_dir for one in items)
        token_names: dict[str, str] = {}
        for item in items:
            contents = None
            if item.attr.is_dir:  # each may use half of what is left, so that one large tree leaves some to the others
                share = max(_COUNTED_MIN, left if directories == 1 else left // 2)
                size = TreeSize(item.attr.ino, self._user, share)
                while not size.is_done:
                    self._engine.read(size.step)
                    await asyncio.sleep(0)
                left, directories = left - share + size.left, directories - 1
                contents = ContentsBody(files=size.files, bytes=size.bytes, partial=size.is_partial)
            removal = None if item.removal is None else self._removal(item.removal, token_names)
            bodies.append(_body(item, removal, contents))
            if len(bodies) % _STEP == 0:
                await asyncio.sleep(0)
        return bodies

    def _removal(self, record: kept.Version, token_names: dict[str, str]) -> RemovalBody:
        token, uid, address, mount = record.author.token, record.author.uid, record.author.address, record.author.mount
        if token not in token_names:
            known = self._engine.read(lambda txn: find_token(txn, token)) if token else None
            token_names[token] = "" if known is None else known.name
        user = self._engine.read(partial(_person, record)) if record.author.is_root and uid else record.author.user
        return RemovalBody(
            reason=_REASONS[record.reason], time_ns=record.time_ns, token=token, token_name=token_names[token], uid=uid,
            address=address, mount=mount, user=user,
        )  # fmt: skip


def _person(record: kept.Version, txn: ReadTxn) -> str:
    """Return the name of the user who made a version on a shared mount, or ""."""
    author = record.author
    if author.uid and (owner := users.find_uid(txn, author.uid)) is not None:
        user = users.find_user(txn, owner.user)
        if user is None or user.created_s <= record.time_ns // 10**9:  # or the uid was somebody else's then
            return owner.name
    return author.user


def _snapshots_below(top: InodeId, txn: ReadTxn) -> list[Snapshot]:
    known = {ROOT: False} | {top: True}
    return [one for one in table.read_all(txn) if is_below(txn, one.root, known)]


def _distinct(path: bytes, found: Sequence[Version], live: Attr | None) -> list[_Item]:
    """Return a row for the live entry and for each of `found` that differs from the next newer one.

    A kept file that a named or scheduled snapshot has too is listed under that snapshot, which lasts longer.
    """
    items = [] if live is None else [_Item(path, live, None)]
    last = None if live is None else _identity(live.ino, live)
    for version in found:
        identity = _identity(version.ino, version.attr)
        removal = items[-1].removal if items else None
        if last and removal and removal.reason is kept.Reason.TRUNCATED and identity[1:] == last[1:]:
            identity = last  # the old content of a truncated file is kept under a new number
        if version.snapshot is None:
            items.append(_Item(path, version.attr, version, version.route[-1]))
        elif identity != last:
            items.append(_Item(path, version.attr, version))
        elif (newer := items[-1].source) and newer.route and not (version.snapshot.is_automatic or newer.attr.is_dir):
            items[-1] = items[-1]._replace(attr=version.attr, source=version)
        last = identity
    return items


def _identity(ino: int, attr: Attr) -> tuple[object, ...]:
    """Return what distinguishes one version from another. Renames and new links make none."""
    return ino, attr.version, attr.mtime_ns, attr.mode, attr.uid, attr.gid, attr.acl


def _body(item: _Item, removal: RemovalBody | None, contents: ContentsBody | None) -> VersionBody:
    (text, encoded), source = exact_text(item.path), item.source
    return VersionBody(
        path=text,
        path_bytes=encoded,
        snapshot=None if source is None else source.label.decode(),
        snapshot_ns=None if source is None else source.time_ns,
        attr=attr_body(item.attr, path=item.path if source is None else b"/".join([b"", *source.names])),
        removal=removal,
        contents=contents,
        may_be_older=source is not None and source.may_be_older,
    )
