"""Removes files from every snapshot. The live tree does not change."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import ROOT, FileType, InodeId
from dfslib.namenode.history import rows, table
from dfslib.namenode.history.locating import live_directories
from dfslib.namenode.history.past import Past
from dfslib.namenode.history.rows import Row, Versions
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.lookup import is_within

_STEP: Final = 32
"""Entries per step. Each takes about ten lookups and writes for every snapshot in which it has changed."""
_LIVE: Final = keys.MAX_ID
"""The generation that stands for the live tree."""


class _Directory(NamedTuple):
    """A directory whose entries after the name `after` are still to be purged, as it is in these `generations`."""

    ino: InodeId
    generations: Sequence[int]
    after: bytes = b""


class Search:
    """Finds the files that are at or below a path, now or in any snapshot. Raises as `live_directories`."""

    def __init__(self, txn: ReadTxn, names: Sequence[bytes]) -> None:
        self._files: list[InodeId] = []
        self._waiting: list[_Directory] = []
        found: dict[records.Dentry, set[int]] = {}
        for generation, dentry in _entries_at(txn, names):
            found.setdefault(dentry, set()).add(generation)
        for dentry, generations in found.items():
            self._add(dentry, sorted(generations))

    @property
    def is_done(self) -> bool:
        return not self._files and not self._waiting

    def step(self, txn: ReadTxn) -> list[InodeId]:
        """Return the next files, possibly none. A file with several names is returned for each."""
        if not self._files:
            self._list_some(txn, self._waiting.pop())
        files, self._files = self._files[:_STEP], self._files[_STEP:]
        return files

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
                    self._add(records.decode_dentry(value), some)

    def _add(self, dentry: records.Dentry, generations: Sequence[int]) -> None:
        if dentry.type is FileType.DIRECTORY:
            self._waiting.append(_Directory(dentry.ino, generations))
        else:
            self._files.append(dentry.ino)


def _entries_at(txn: ReadTxn, names: Sequence[bytes]) -> Iterator[tuple[int, records.Dentry]]:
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
        if live is not None and live.type is FileType.DIRECTORY and is_within(txn, project, live.ino):
            yield snapshot.generation, records.Dentry(project, FileType.DIRECTORY)


def _walk(txn: ReadTxn, directory: InodeId, names: Sequence[bytes]) -> records.Dentry | None:
    found: records.Dentry | None = records.Dentry(directory, FileType.DIRECTORY)
    for name in names:
        found = records.get_dentry(txn, found.ino, name) if found and found.type is FileType.DIRECTORY else None
    return found


def purge(txn: Txn, files: Sequence[InodeId]) -> int:
    """Remove non-directories from all snapshots, under all their names, and return how many were in any."""
    if count := sum(_purge_file(txn, ino) for ino in files):
        head = table.get_head(txn)
        table.put_head(txn, replace(head, purges=head.purges + 1))
    return count


def _purge_file(txn: Txn, ino: InodeId) -> bool:
    inode = _versions(txn, keys.inode(ino))
    if not _hide(txn, inode, [row for row in inode.rows if row.value is not None], inode.live is not None):
        return False
    for name in list(rows.scan_versions(txn, keys.names(ino), prefix_end(keys.names(ino)))):
        entry = _versions(txn, keys.dentry(*keys.place_of(name.key)))
        _hide(txn, entry, [row for row in entry.rows if _leads_to(row.value, ino)], _leads_to(entry.live, ino))
    for xattr in list(rows.scan_versions(txn, keys.xattrs(ino), prefix_end(keys.xattrs(ino)))):
        _hide(txn, xattr, xattr.rows, is_live_hidden=False)
    return True


def _versions(txn: ReadTxn, key: bytes) -> Versions:
    return Versions(key, list(rows.scan(txn, key)), txn.get(key))


def _leads_to(dentry: bytes | None, ino: InodeId) -> bool:
    return dentry is not None and records.decode_dentry(dentry).ino == ino


def _hide(txn: Txn, versions: Versions, hidden: Sequence[Row], is_live_hidden: bool) -> bool:
    """Make a key absent in the snapshots that see these rows, and in those that see its live value if that is hidden.

    Return whether there were any.
    """
    key = versions.key
    for row in hidden:
        rows.update(txn, key, replace(row, value=None, reach=0, shadow=InodeId(0)))
        if row.shadow:
            txn.put(keys.purged(row.shadow), b"")
    if is_live_hidden and (owner := records.named_attr(txn, InodeId(keys.owner(key)))).nlink:
        tag, last_inode = table.newest_covering(table.get_newest(txn), owner.project)
        since = versions.rows[-1].tag if versions.rows else 0
        if owner.ino <= last_inode and since < tag:
            rows.add(txn, key, Row(tag, owner.project, since, None))
            return True
    return bool(hidden)
