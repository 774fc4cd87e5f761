"""Shows each version like a small snapshot, at `DIRECTORY/.snapshots/@ID/PATH`.

PATH is the path that the version had below DIRECTORY, and the directories along it have the permissions that they had.
DIRECTORY is the nearest one that still has the same path, and above which nothing has become easier to enter. So
a client that can reach a version could reach it when it was removed, on a mount too.

The numbers have slot 0 (numbers.py) and a version's id. The level says what they stand for:

    1 to 63      that version, at this depth: 1 for the version ID, 2 for an entry of it, and so on
    64 to 127    a directory above that version: 64 for its parent, and so on up to `@ID`
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import islice, pairwise
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from dfslib.errors import Evicted
from dfslib.model import INODES_END, ROOT, SNAPSHOTS, Attr, BlockId, FileType, InodeId
from dfslib.namenode.history.snapshots import numbers
from dfslib.namenode.history.snapshots.past import EVICTED
from dfslib.namenode.history.snapshots.removed import RemovedTree
from dfslib.namenode.history.snapshots.shown import is_no_more_open
from dfslib.tree import keys, records, versions
from dfslib.tree.records import Dentry
from dfslib.tree.transactions.engine import ReadTxn, prefix_end
from dfslib.tree.versions import Ancestor, Version

_TOP: Final = 1
_ABOVE: Final = 64
_LABEL: Final = re.compile(rb"@([1-9][0-9]{0,12})")
_NAME: Final = attrgetter("name")
_LINKS_MAX: Final = 1000
"""The most names of one file that are shown as its hard links."""
_SEARCHED_MAX: Final = 1000
"""Entries that are searched for a version below a directory. If that fails, an ancestor shows the version."""


def label_of(version: Version) -> bytes:
    return b"@%d" % version.id


def id_in(label: bytes) -> InodeId | None:
    """Return the id in a version's label, or None for any other name. No snapshot's name begins with '@'."""
    match = _LABEL.fullmatch(label)
    return InodeId(int(match[1])) if match and int(match[1]) < INODES_END else None


def number_of(version_id: InodeId) -> InodeId:
    """Return the inode number that a version has below its own label."""
    return numbers.join(0, _TOP, version_id)


def has_versions_below(txn: ReadTxn, directory: InodeId) -> bool:
    """Return whether a short search finds a version below a live directory."""
    if directory == ROOT:
        return versions.next_parent(txn) is not None
    waiting, left = [directory], _SEARCHED_MAX
    while waiting:
        if versions.has_versions(txn, directory := waiting.pop()):
            return True
        for _, dentry in islice(records.scan_dentries(txn, directory), left):
            left -= 1
            if dentry.type is FileType.DIRECTORY:
                waiting.append(dentry.ino)
    return False


def _is_stored(version: Version, attr: Attr, kind: bytes) -> bool:
    """Return whether keys of this kind are read from a file's inode, instead of from the version's record."""
    return attr.type is FileType.FILE and kind != keys.NAMES and (kind != keys.XATTRS or version.owns_inode)


class VersionView:
    """Computes the keys of versions, for one transaction. `has_entry` says whether a directory has `.snapshots`."""

    def __init__(self, txn: ReadTxn, has_entry: Callable[[InodeId], bool]) -> None:
        self._txn = txn
        self._has_entry = has_entry
        self._versions: dict[InodeId, Version | None] = {}
        self._attrs: dict[InodeId, Attr | None] = {}
        self._trees: dict[tuple[InodeId, int], RemovedTree | None] = {}
        self._bases: dict[tuple[Ancestor, ...], int | None] = {}
        self._last_base: tuple[tuple[Ancestor, ...], int | None] = (), None

    def _path_of(self, version: Version) -> list[bytes] | None:
        """Return the path at which a version is shown, or None if no directory can show it."""
        if (base := self._base(version)) is None:
            return None
        names = [*map(_NAME, version.ancestors), version.name]
        names[base + 1 : base + 1] = SNAPSHOTS, label_of(version)
        return names[1:]

    def show(self, version: Version) -> tuple[list[bytes], Attr, bool] | None:
        """Return a version's path, its attributes there and whether it has its data, or None if it is not shown.

        The record must have been read in this transaction.
        """
        if (path := self._path_of(version)) is None:
            return None
        return path, self._shown(version, _TOP), not versions.has_lost_data(self._txn, version)

    def entry(self, directory: InodeId, label: bytes) -> bytes | None:
        """Return the entry with this name in the `.snapshots` of a live directory, if it is a version's."""
        version = None if (version_id := id_in(label)) is None else self._version(version_id)
        if version is None or (base := self._base(version)) is None or version.ancestors[base].ino != directory:
            return None
        height = len(version.ancestors) - 1 - base
        return records.encode(Dentry(numbers.join(0, _ABOVE + height, version.id), FileType.DIRECTORY))

    def attr(self, number: InodeId) -> Attr | None:
        """Return the attributes for a number, which a client may have made up."""
        if number not in self._attrs:
            _, level, version_id = numbers.split(number)
            if (version := self._version(version_id)) is None:
                return None
            find = self._above if level >= _ABOVE else self._member
            self._attrs[number] = find(version, level)
        return self._attrs[number]

    def get(self, key: bytes) -> bytes | None:
        number, kind, name = InodeId(keys.owner(key)), key[:1], key[keys.OWNER_END :]
        if (attr := self.attr(number)) is None:
            return None
        if kind == keys.INODES:
            return records.encode(attr)
        level, version = self._parts(number)
        if kind == keys.DENTRIES and attr.is_dir and level < _ABOVE:
            found = (tree := self._tree(version, level)) and tree.find(version, name)
            return self._dentry(found, level + 1) if found else None
        if _is_stored(version, attr, kind):
            self._require_data(version, kind)
            return self._txn.get(numbers.owned_by(version.attr.ino, key))
        return next((value for _, value in self.scan(key, key + b"\0")), None)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan keys of one inode."""
        number, kind = InodeId(keys.owner(start)), start[:1]
        if (attr := self.attr(number)) is None:
            return
        level, version = self._parts(number)
        found: Iterator[tuple[bytes, bytes]] = iter(())
        if kind == keys.NAMES and level < _ABOVE:
            found = iter(sorted((keys.name(number, *place), b"") for place in self._names(version, level)))
        elif _is_stored(version, attr, kind):
            self._require_data(version, kind)
            file, whole = version.attr.ino, prefix_end(start[: keys.OWNER_END])
            last = numbers.owned_by(file, end) if end < whole else prefix_end(kind + file.to_bytes(8, "big"))
            stored = self._txn.scan(numbers.owned_by(file, start), last)
            found = ((numbers.owned_by(number, key), value) for key, value in stored)
        elif kind == keys.XATTRS and level < _ABOVE:
            found = ((keys.xattr(number, name), value) for name, value in sorted(version.xattrs))
        elif kind == keys.DENTRIES and attr.is_dir:
            entries = self._entries(version, level, start[keys.OWNER_END :])
            found = ((keys.dentry(number, name), value) for name, value in entries)
        for key, value in found:
            if key >= end:
                return
            if key >= start:
                yield key, value

    def references(self, block: BlockId, number: InodeId) -> Iterator[tuple[bytes, bytes]]:
        """Scan the `r` keys of one block and file."""
        if (attr := self.attr(number)) is None or attr.type is not FileType.FILE:
            return
        if not versions.has_lost_data(self._txn, version := self._parts(number)[1]):
            for _, at in records.scan_references(self._txn, block, version.attr.ino):
                yield keys.reference(block, number, at), b""

    def _require_data(self, version: Version, kind: bytes) -> None:
        if kind in (keys.CHUNKS, keys.PAGE_LISTS) and versions.has_lost_data(self._txn, version):
            raise Evicted(EVICTED)

    def _names(self, version: Version, level: int) -> Iterator[tuple[InodeId, bytes]]:
        """Yield the place of a version, and those of its file's other hard links in the same tree."""
        yield version.parent, version.name
        if version.attr.is_dir or (tree := self._tree(version, level)) is None:
            return
        file = version.attr.ino
        for other in filter(None, [self._version(file), *islice(versions.scan_links(self._txn, file), _LINKS_MAX)]):
            directory = self._version(other.parent)
            is_in_tree = directory is not None and tree.find(directory, other.name) == other
            if other.id != version.id and is_in_tree and not versions.has_lost_data(self._txn, other):
                yield other.parent, other.name

    def _parts(self, number: InodeId) -> tuple[int, Version]:
        _, level, version_id = numbers.split(number)
        version = self._version(version_id)
        assert version is not None
        return level, version

    def _version(self, version_id: InodeId) -> Version | None:
        if version_id not in self._versions:
            self._versions[version_id] = versions.find(self._txn, version_id)
        return self._versions[version_id]

    def _entries(self, version: Version, level: int, first: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield a directory's entries from about the name `first` on."""
        if level > _ABOVE:
            below = Dentry(numbers.join(0, level - 1, version.id), FileType.DIRECTORY)
            yield version.ancestors[_ABOVE - level].name, records.encode(below)
        elif level == _ABOVE:
            yield version.name, self._dentry(version, _TOP)
        elif (tree := self._tree(version, level)) is not None:
            for entry in tree.scan(version, first[:-1]):
                yield entry.name, self._dentry(entry, level + 1)

    def _dentry(self, version: Version, level: int) -> bytes:
        """Return the entry for a version that is known to be at this level."""
        level = min(level, _ABOVE - 1)
        number = numbers.join(0, level, version.id)
        self._versions[version.id] = version
        attr = self._attrs[number] = self._attrs.get(number) or self._shown(version, level)
        return records.encode(Dentry(number, attr.type))

    def _member(self, version: Version, level: int) -> Attr | None:
        return None if self._tree(version, level) is None else self._shown(version, level)

    def _shown(self, version: Version, level: int) -> Attr:
        attr, number = versions.attr_of(self._txn, version), numbers.join(0, level, version.id)
        if not attr.is_dir:
            has_links = level > _TOP and next(versions.scan_links(self._txn, attr.ino), None) is not None
            return replace(attr, ino=number, nlink=2 if has_links else 1)
        parent = numbers.join(0, _ABOVE, version.id) if level == _TOP else numbers.join(0, level - 1, version.parent)
        return replace(attr, ino=number, nlink=1, parent=parent)

    def _tree(self, version: Version, level: int) -> RemovedTree | None:
        """Return the tree that has a version at this level, or None if it does not belong to that tree."""
        if (version.id, level) not in self._trees:
            tree = RemovedTree(self._txn, version) if level == _TOP else None
            if level > _TOP and (directory := self._version(version.parent)) is not None:
                above = self._tree(directory, level - 1)
                tree = above if above is not None and above.find(directory, version.name) == version else None
            self._trees[version.id, level] = tree
        return self._trees[version.id, level]

    def _above(self, version: Version, level: int) -> Attr | None:
        index, base = len(version.ancestors) - 1 - (level - _ABOVE), self._base(version)
        if base is None or index < base:
            return None
        then, time_ns = version.ancestors[index], version.time_ns
        parent = numbers.join(0, 0, then.ino) if index == base else numbers.join(0, level + 1, version.id)
        return replace(
            then.attr, ino=numbers.join(0, level, version.id), parent=parent, atime_ns=time_ns, mtime_ns=time_ns,
            ctime_ns=time_ns,
        )  # fmt: skip

    def _base(self, version: Version) -> int | None:
        """Return the index in `ancestors` of the directory that shows a version."""
        if (ancestors := version.ancestors) == self._last_base[0]:  # a comparison is faster than a hash
            return self._last_base[1]
        if ancestors not in self._bases:
            depth = 0
            for parent, child in pairwise(ancestors):
                dentry = records.get_dentry(self._txn, parent.ino, child.name)
                if dentry is None or dentry.ino != child.ino:
                    break
                if not is_no_more_open(parent.attr, records.named_attr(self._txn, parent.ino)):
                    break
                depth += 1
            highest = max(0, len(ancestors) - 1 - (numbers.LEVEL_MAX - _ABOVE))
            shown = (index for index in range(depth, highest - 1, -1) if self._can_show(ancestors[index].ino))
            self._bases[ancestors] = next(shown, None)
        self._last_base = ancestors, self._bases[ancestors]
        return self._last_base[1]

    def _can_show(self, directory: InodeId) -> bool:
        return records.get_dentry(self._txn, directory, SNAPSHOTS) is None and self._has_entry(directory)
