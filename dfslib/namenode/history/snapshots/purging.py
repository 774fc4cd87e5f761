"""Removes files from every snapshot, and their versions. The live tree does not change."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, islice, takewhile
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import NotPermitted
from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.locating import live_directories
from dfslib.namenode.history.snapshots.locks import LockedFiles
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.rows import Row, Versions
from dfslib.namenode.history.snapshots.version_search import RouteSearch
from dfslib.tree import keys, object_index, records
from dfslib.tree import versions as kept
from dfslib.tree.lookup import is_within
from dfslib.tree.object_lock import is_locked
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_STEP: Final = 32
"""Entries per step. Each takes about ten lookups and writes for every snapshot in which it has changed."""
_NAMES_MAX: Final = 100
"""Names hidden per transaction. One file can have 65,000."""
_MARKERS_MAX: Final = 100
_LIVE: Final = keys.MAX_ID
"""The generation that stands for the live tree."""


class _Directory(NamedTuple):
    """A directory whose entries after the name `after` are still to be purged, as it is in these `generations`."""

    ino: InodeId
    generations: Sequence[int]
    after: bytes = b""


class File(NamedTuple):
    """A non-directory to purge. `entry` is the key of the directory entry by which it was found.

    Without an `entry` it is a removed directory, whose version goes if nothing is left in it.

    If its names take several transactions, `next_name` is the key of the next one. `generation` is then the newest
    snapshot when the first was hidden, or 0 if the file had no live name that a later snapshot could see.
    """

    ino: InodeId
    entry: bytes
    next_name: bytes = b""
    generation: int = 0


class _Entry(NamedTuple):
    key: bytes
    dentry: records.Dentry


class Search:
    """Finds the files at or below a path, now, in any snapshot or as versions. Raises as `live_directories`."""

    def __init__(self, txn: ReadTxn, names: Sequence[bytes]) -> None:
        self._files: list[File] = []
        self._waiting: list[_Directory] = []
        self._with_versions: list[tuple[InodeId, bytes | None]] = []
        """Directories whose versions after a name are still to be purged. None stands for the directory's own."""
        self._routes = RouteSearch(txn, names)
        found: dict[_Entry, set[int]] = {}
        for generation, entry in _entries_at(txn, names):
            found.setdefault(entry, set()).add(generation)
        for entry, generations in found.items():
            self._add(entry, sorted(generations))

    @property
    def is_done(self) -> bool:
        return not self._files and not self._waiting and not self._with_versions and self._routes.is_done

    def step(self, txn: ReadTxn) -> list[File]:
        """Return the next files, possibly none. A file with several names is returned for each."""
        if not self._files and self._waiting:
            self._list_some(txn, self._waiting.pop())
        elif not self._files and self._with_versions:
            self._list_versions(txn, *self._with_versions.pop())
        elif not self._files:
            for route in self._routes.step(txn):
                self._add_version(route[-1])
        files, self._files = self._files[:_STEP], self._files[_STEP:]
        return files

    def put_back(self, files: Sequence[File]) -> None:
        """Make these files the next ones."""
        self._files[:0] = files

    def _list_some(self, txn: ReadTxn, directory: _Directory) -> None:
        ino, generations, after = directory
        start = keys.dentry(ino, after + b"\0")
        for count, versions in enumerate(rows.scan_versions(txn, start, prefix_end(keys.dentries(ino)))):
            if count == _STEP:
                self._waiting.append(_Directory(ino, generations, after))
                return
            after = keys.name_of(versions.key)
            seen_in: dict[bytes | None, list[int]] = {}
            for generation in generations:
                seen_in.setdefault(versions.at(generation), []).append(generation)
            for value, some in seen_in.items():
                if value is not None:
                    self._add(_Entry(versions.key, records.decode_dentry(value)), some)

    def _list_versions(self, txn: ReadTxn, directory: InodeId, after: bytes | None) -> None:
        if after is None:
            self._files.append(File(directory, b""))
            return
        for count, (name, same) in enumerate(groupby(kept.scan_directory(txn, directory, after), attrgetter("name"))):
            if count == _STEP:
                self._with_versions.append((directory, after))
                return
            after = name
            for version in same:
                self._add_version(version)

    def _add_version(self, version: kept.Version) -> None:
        if version.attr.is_dir:
            self._with_versions += [(version.id, None), (version.id, b"")]
        else:
            self._files.append(File(version.attr.ino, keys.dentry(version.parent, version.name)))

    def _add(self, entry: _Entry, generations: Sequence[int]) -> None:
        key, dentry = entry
        if dentry.type is FileType.DIRECTORY:
            self._waiting.append(_Directory(dentry.ino, generations))
            if _LIVE in generations:
                self._with_versions.append((dentry.ino, b""))
        else:
            self._files.append(File(dentry.ino, key))


def _entries_at(txn: ReadTxn, names: Sequence[bytes]) -> Iterator[tuple[int, _Entry]]:
    """Yield what each generation has at a path, starting from each of its live directories, which may have moved."""
    directories = live_directories(txn, names)
    if (live := _walk(txn, directories[-1].ino, names[len(directories) - 1 :])) is not None:
        yield _LIVE, live
    for snapshot in table.read_all(txn):
        past, project = Past(txn, snapshot), snapshot.project or ROOT
        for depth, directory in enumerate(directories):
            is_covered = snapshot.covers(directory.project) and records.find_attr(past, directory.ino) is not None
            if is_covered and (found := _walk(past, directory.ino, names[depth:])) is not None:
                yield snapshot.generation, found
        if live is not None and live.dentry.type is FileType.DIRECTORY and is_within(txn, project, live.dentry.ino):
            yield snapshot.generation, _Entry(b"", records.Dentry(project, FileType.DIRECTORY))


def _walk(txn: ReadTxn, directory: InodeId, names: Sequence[bytes]) -> _Entry | None:
    key, found = b"", records.Dentry(directory, FileType.DIRECTORY)
    for name in names:
        if found.type is not FileType.DIRECTORY or (below := records.get_dentry(txn, found.ino, name)) is None:
            return None
        key, found = keys.dentry(found.ino, name), below
    return _Entry(b"" if found.type is FileType.DIRECTORY else key, found)


def has_locked_version(txn: ReadTxn, ino: InodeId) -> bool:
    """Return whether purging a file would destroy an S3 version that has a retention or a legal hold."""
    dropped = (kept.find(txn, ino), *islice(kept.scan_dependents(txn, ino), _NAMES_MAX))
    return any(is_locked(txn, records.named_attr(txn, one.id).lock) for one in dropped if one and one.bucket)


def purge(txn: Txn, files: Sequence[File]) -> tuple[int, list[File]]:
    """Remove files from all history, under all their names. Return how many were in it, and those left to do.

    A file's inode and the entry that led to it go last, so that an interrupted purge can find it again. Raises
    NotPermitted if a locked snapshot has one of the files, and as `object_index.destroy`.
    """
    locked = LockedFiles(txn)
    if (holder := next(filter(None, (locked.holder(file.ino) for file in files if file.entry)), None)) is not None:
        raise NotPermitted(f"the purge has stopped at a file that it cannot remove: {table.describe_lock(txn, holder)}")
    head, count, left = table.get_head(txn), 0, _NAMES_MAX
    rest: list[File] = []
    for index, file in enumerate(files):
        if not file.entry:
            if not kept.has_versions(txn, file.ino):
                _drop_version(txn, file.ino)
            continue
        inode = _versions(txn, keys.inode(file.ino))
        saved = [row for row in inode.rows if row.value is not None]
        dependents = list(islice(kept.scan_dependents(txn, file.ino), left + 1))
        for dependent in dependents[:left]:
            for version in (*kept.scan_dependents(txn, dependent.id), dependent):
                _drop_version(txn, version.id)
        if len(dependents) > left:
            rest = list(files[index:])
            break
        left -= len(dependents)
        if not saved and (inode.live is None or _absence(txn, inode) is None):
            count += _drop_version(txn, file.ino) or bool(dependents)
            continue
        if not file.next_name or file.generation not in (0, head.generation):
            is_named = inode.live is not None and records.decode_attr(inode.live).nlink > 0
            file = File(file.ino, file.entry, keys.names(file.ino), head.generation if is_named else 0)
        names = list(islice(rows.scan_versions(txn, file.next_name, prefix_end(keys.names(file.ino))), left + 1))
        for name in names[:left]:
            if (key := keys.dentry(*keys.place_of(name.key))) != file.entry:
                _hide_entry(txn, key, file.ino)
        if len(names) > left:
            rest = [file._replace(next_name=names[left].key), *files[index + 1 :]]
            break
        left -= len(names)
        _hide_entry(txn, file.entry, file.ino)
        _hide(txn, inode, saved, inode.live is not None)
        for xattr in list(rows.scan_versions(txn, keys.xattrs(file.ino), prefix_end(keys.xattrs(file.ino)))):
            _hide(txn, xattr, xattr.rows, is_live_hidden=False)
        _drop_version(txn, file.ino)
        count += 1
    if count or rest:
        table.put_head(txn, replace(head, purges=head.purges + 1))
    return count, rest


def _drop_version(txn: Txn, ino: InodeId) -> bool:
    if (version := kept.find(txn, ino)) is not None:
        kept.drop(txn, version)
        if version.bucket and not version.attr.is_dir:
            _drop_markers(txn, version.object_key)
    return version is not None


def _drop_markers(txn: Txn, key: object_index.ObjectKey) -> None:
    """Drop the delete markers of a key that has nothing else left, because they show its name."""
    left = list(islice(takewhile(attrgetter("is_marker"), object_index.scan_key(txn, key)), _MARKERS_MAX))
    if left and next(object_index.scan_key(txn, key, left[-1].time_ns), None) is None:
        for marker in left:
            object_index.destroy(txn, key, marker)


def _hide_entry(txn: Txn, key: bytes, ino: InodeId) -> None:
    entry = _versions(txn, key)
    _hide(txn, entry, [row for row in entry.rows if _leads_to(row.value, ino)], _leads_to(entry.live, ino))


def _versions(txn: ReadTxn, key: bytes) -> Versions:
    return Versions(key, list(rows.scan(txn, key)), txn.get(key))


def _leads_to(dentry: bytes | None, ino: InodeId) -> bool:
    return dentry is not None and records.decode_dentry(dentry).ino == ino


def _hide(txn: Txn, versions: Versions, hidden: Sequence[Row], is_live_hidden: bool) -> None:
    """Make a key absent in the snapshots that see these rows, and its live value too if that is hidden."""
    for row in hidden:
        rows.update(txn, versions.key, replace(row, value=None, reach=0, shadow=InodeId(0)))
        if row.shadow:
            txn.put(keys.purged(row.shadow), b"")
    if is_live_hidden and (absence := _absence(txn, versions)) is not None:
        rows.add(txn, versions.key, absence)


def _absence(txn: ReadTxn, versions: Versions) -> Row | None:
    """Return the row that hides a key's live value, or None if no snapshot sees that."""
    owner = records.named_attr(txn, InodeId(keys.owner(versions.key)))
    tag, last_inode = table.newest_covering(table.get_newest(txn), owner.project)
    since = versions.rows[-1].tag if versions.rows else 0
    return Row(tag, owner.project, since, None) if owner.nlink and owner.ino <= last_inode and since < tag else None
