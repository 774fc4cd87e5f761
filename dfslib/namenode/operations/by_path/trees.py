"""Operations and queries on many entries below one directory (wire/trees.py).

Only the top directory is resolved as a path. Everything else is reached from it by plain names, without `..` and
without following symbolic links, so a token that may use the top directory cannot leave its scope.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import (
    AccessDenied,
    Exists,
    Exported,
    InvalidArgument,
    NameTooLong,
    NoAttribute,
    NotADirectory,
    NotFound,
)
from dfslib.model import CAPABILITY_XATTR, PATH_MAX, Attr, BlockRef, Extent, FileType, InodeId, format_etag
from dfslib.namenode.operations.by_path.contents import EMPTY, Content
from dfslib.namenode.operations.by_path.replacing import copy_file, write_file
from dfslib.tree import content, records, teams
from dfslib.tree.acls import limited_mode
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.create import DEFAULT_DIRECTORY, create
from dfslib.tree.exports import require_entries
from dfslib.tree.keeping import REPLACE
from dfslib.tree.link import link
from dfslib.tree.lookup import Location
from dfslib.tree.operations.contents import not_a_file
from dfslib.tree.operations.names import RemovalKind, remove_name
from dfslib.tree.operations.operation import Done, Operation, Query, user_of
from dfslib.tree.operations.places import ByPath, Named
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.xattr import list_xattrs, remove_xattr, set_xattr
from dfslib.wire.paths import check_name
from dfslib.wire.trees import Action, Change, DataRanges, Listed, Metadata, Scan

_WRITES_MAX: Final = 20_000
"""The most keys written per batch. Only copies of very fragmented files reach it."""
_SCAN_ENTRIES: Final = 1000
"""Entries per response, which take a few milliseconds of the event loop."""
_XATTR_BYTES_PER_ENTRY: Final = 2048
"""Extended attributes of this size count as one more entry, which keeps an answer near 2 MiB."""
_RANGES_MAX: Final = 5000


class _Tree:
    """Resolves relative paths within one transaction, and caches their directories."""

    def __init__(self, txn: ReadTxn, top: ByPath) -> None:
        self._txn = txn
        self._directories = {b"": records.get_directory(txn, top.number(txn)).ino}

    def directory(self, path: bytes) -> InodeId:
        """Return a directory's inode number. Raises NotFound, NotADirectory (also for a symlink), Exported."""
        missing = []
        while path not in self._directories:
            missing.append(path)
            path = path.rpartition(b"/")[0]
        ino = self._directories[path]
        for path in reversed(missing):
            attr = Named(ino, path.rpartition(b"/")[2]).attr(self._txn)
            if not attr.is_dir:
                raise NotADirectory
            ino = self._directories[path] = attr.ino
        return ino

    def place(self, path: bytes) -> Named:
        parent, _, name = path.rpartition(b"/")
        return Named(self.directory(parent), name)

    def attr(self, path: bytes) -> Attr:
        return self.place(path).attr(self._txn) if path else records.get_attr(self._txn, self.directory(b""))


def check_relative(path: bytes) -> None:
    """Raise InvalidArgument or NameTooLong unless `path` is empty or consists of plain names."""
    if len(path) > PATH_MAX:
        raise NameTooLong(f"a path must not exceed {PATH_MAX} bytes")
    for name in path.split(b"/") if path else ():
        check_name(name)
        if name in (b".", b".."):
            raise InvalidArgument("a path in a tree must not contain '.' or '..'")


class FindSources(Query[list[Attr]], frozen=True):
    """Return the files below `inode` that a batch copies."""

    inode: ByPath
    changes: Sequence[Change]

    def read(self, txn: ReadTxn) -> list[Attr]:
        tree = _Tree(txn, self.inode)
        return [tree.attr(change.path) for change in self.changes if change.action is Action.COPY]


class ApplyBatch(Operation, frozen=True):
    """Apply changes below the directory `inode`.

    `stored` has the block and offset of each non-empty WRITE, by its index.
    """

    replaces_files = True

    inode: ByPath
    source: ByPath | None
    changes: Sequence[Change]
    stored: Mapping[int, tuple[BlockRef, int]]

    def run(self, txn: Txn, now_ns: int) -> Done:
        tree = _Tree(txn, self.inode)
        source = None if self.source is None else _Tree(txn, self.source)
        for index, change in enumerate(self.changes):
            if len(txn.writes) > _WRITES_MAX:
                raise InvalidArgument("the batch is too large for one transaction: send fewer changes")
            attr: Attr | None
            metadata = change.metadata
            if change.action is Action.SET:
                attr = tree.attr(change.path)
                if attr.type is not change.type:
                    raise Exists("cannot set attributes: the path was replaced by a file of another type")
            elif change.action is Action.WRITE:
                place = _vacate(txn, tree.place(change.path), change, now_ns)
                attr = write_file(txn, place, self._content(index), now_ns)
                metadata = replace(metadata, mode=limited_mode(txn, place.parent, metadata.mode, metadata.umask))
            elif change.action is Action.COPY:
                if source is None:
                    raise InvalidArgument("a copy needs the parameter 'source'")
                origin = source.place(change.path).attr(txn)
                attr = copy_file(txn, origin, _vacate(txn, tree.place(change.path), change, now_ns), now_ns)
            else:
                attr = _make(txn, tree, change, now_ns)
            if attr is not None:
                _set_metadata(txn, attr, metadata, now_ns)
        return Done(None)

    def _content(self, index: int) -> Content:
        if not (size := len(self.changes[index].data)):
            return EMPTY
        ref, offset = self.stored[index]
        return Content(size, [Extent(0, size, ref.block, offset)], [ref])


def _vacate(txn: Txn, place: Named, change: Change, now_ns: int) -> Location:
    """Remove the existing entry at `place` to make way for `change`, and return the location.

    A regular file that gets new content is left for `write_file`. Raises IsADirectory.
    """
    found = place.entry(txn)
    is_content = change.action in (Action.WRITE, Action.COPY)
    if found.attr is None or (is_content and found.attr.type is FileType.FILE):
        return found
    txn.end_step()  # events report the removal before the new name
    remove_name(txn, found, RemovalKind.FILE, now_ns, REPLACE)
    txn.end_step()
    return found._replace(attr=None)


def _make(txn: Txn, tree: _Tree, change: Change, now_ns: int) -> Attr | None:
    """Create the inode or hard link that a MAKE or LINK change describes.

    Return the new inode's attributes, or None for a hard link or a directory that already exists.
    """
    place = tree.place(change.path)
    if change.action is Action.LINK:
        file = tree.attr(change.data)
        present = place.entry(txn).attr
        if present is None or present.ino != file.ino:
            _vacate(txn, place, change, now_ns)
            link(txn, file.ino, place.parent, place.name, now_ns)
            txn.end_step()  # later changes of the file are checked on their own
        return None
    if change.type is not FileType.DIRECTORY:
        _vacate(txn, place, change, now_ns)
    elif (entry := records.get_stored_dentry(txn, place.parent, place.name)) and entry.type is FileType.DIRECTORY:
        return None
    new = replace(DEFAULT_DIRECTORY, type=change.type, rdev=change.rdev, target=change.data)
    return create(txn, place.parent, place.name, new, now_ns)


def _set_metadata(txn: Txn, attr: Attr, metadata: Metadata, now_ns: int) -> None:
    for name, value in metadata.xattrs_in_order():  # first: the new mode may forbid it
        if value is None:
            with suppress(NoAttribute):  # replacing the file has dropped it
                remove_xattr(txn, attr.ino, name, now_ns)
        elif name != CAPABILITY_XATTR:
            set_xattr(txn, attr.ino, name, value, now_ns)
    if (metadata.mode, metadata.uid, metadata.gid, metadata.mtime_ns) != (None, None, None, None):
        change = AttrChange(mode=metadata.mode, uid=metadata.uid, gid=metadata.gid, mtime_ns=metadata.mtime_ns)
        set_attrs(txn, attr.ino, teams.of_upload(attr, change, user_of(txn)), now_ns)
    if (capability := (metadata.xattrs or {}).get(CAPABILITY_XATTR)) is not None:  # last: a new owner would drop it
        set_xattr(txn, attr.ino, CAPABILITY_XATTR, capability, now_ns)


class FindReplication(Query[list[Attr]], frozen=True):
    """For each path, return the inode whose replication a file there gets: the existing file or nearest directory."""

    inode: ByPath
    paths: Sequence[bytes]

    def read(self, txn: ReadTxn) -> list[Attr]:
        tree = _Tree(txn, self.inode)
        require_entries(txn, tree.directory(b""))
        nearest: dict[bytes, tuple[Attr, bool]] = {}
        found = []
        for path in self.paths:
            parent, _, name = path.rpartition(b"/")
            if parent not in nearest:
                nearest[parent] = _nearest(tree, parent)
            directory, is_parent = nearest[parent]
            present = Named(directory.ino, name).entry(txn).attr if is_parent else None
            found.append(present if present is not None and present.type is FileType.FILE else directory)
        return found


def _nearest(tree: _Tree, path: bytes) -> tuple[Attr, bool]:
    """Return the directory at `path` and True, or its nearest existing ancestor and False."""
    is_exact = True
    while True:
        with suppress(NotFound, NotADirectory):
            tree.directory(path)
            return tree.attr(path), is_exact
        path, is_exact = path.rpartition(b"/")[0], False


class ScanTree(Query[Scan], frozen=True):
    """List the directory `path` below `inode` after the name `after`, and then the following directories.

    `limit` lowers the number of entries in the answer.
    """

    inode: ByPath
    path: bytes
    after: bytes
    with_xattrs: bool
    limit: int | None = None

    def read(self, txn: ReadTxn) -> Scan:
        tree = _Tree(txn, self.inode)
        scanner = _Scanner(txn, self.with_xattrs, self.limit)
        entries, more = scanner.page(tree.directory(self.path), self.after)
        following: dict[bytes, list[Listed]] = {}
        with suppress(AccessDenied):  # an unreadable ancestor only ends the read-ahead
            scanner.read_ahead(tree, self.path, following)
        return Scan(entries, more, following)


class FindEntries(Query[Scan], frozen=True):
    """Look up names in directories below `inode`, and return what exists as `following`.

    The answer lacks the directories that cannot be listed, and those that exceed its budget.
    """

    inode: ByPath
    names: Mapping[bytes, Sequence[bytes]]
    with_xattrs: bool

    def read(self, txn: ReadTxn) -> Scan:
        tree, scanner = _Tree(txn, self.inode), _Scanner(txn, self.with_xattrs, None)
        found: dict[bytes, list[Listed]] = {}
        for path, names in self.names.items():
            with suppress(AccessDenied, Exported, NotFound, NotADirectory):  # a listing reports the error
                if (entries := scanner.named(tree.directory(path), names)) is None:
                    break
                found[path] = entries
        return Scan([], False, found)


class _Scanner:
    """Lists directories until the budget of one answer is used up."""

    def __init__(self, txn: ReadTxn, with_xattrs: bool, limit: int | None) -> None:
        self._txn = txn
        self._with_xattrs = with_xattrs
        self._left: float = _SCAN_ENTRIES if limit is None else min(limit + 1, _SCAN_ENTRIES)  # the directory costs 1

    def named(self, directory: InodeId, names: Sequence[bytes]) -> list[Listed] | None:
        """Return the entries that have these names, or None if the budget is used up. Raises as `page`."""
        require_entries(self._txn, directory)
        next(iter(records.scan_dentries(self._txn, directory, b"")), None)  # needs the permission to list it
        found = []
        for name in names:
            if self._left <= 0:
                return None
            if (attr := Named(directory, name).entry(self._txn).attr) is not None:
                found.append(self._listed(name, attr))
        return found

    def _listed(self, name: bytes, attr: Attr) -> Listed:
        xattrs = list_xattrs(self._txn, attr.ino) if self._with_xattrs else None
        self._left -= 1
        if xattrs:
            self._left -= sum(len(key) + len(value) for key, value in xattrs.items()) / _XATTR_BYTES_PER_ENTRY
        return Listed(name, attr, xattrs)

    def page(self, directory: InodeId, after: bytes = b"") -> tuple[list[Listed], bool]:
        """Return a directory's entries after the name `after`, as far as the budget allows, and whether more follow.

        Raises AccessDenied, Exported.
        """
        require_entries(self._txn, directory)
        found: list[Listed] = []
        self._left -= 1
        for entry in records.scan_entries(self._txn, directory, after):
            if self._left <= 0:
                return found, True
            found.append(self._listed(entry.name, entry.attr))
        return found, False

    def read_ahead(self, tree: _Tree, path: bytes, found: dict[bytes, list[Listed]]) -> None:
        """Add the listings of the directories that follow `path` in depth-first order."""
        stack = [self._subdirectories(tree.directory(path), path, b"")]
        while self._left > 0:
            if not stack:
                if not path:
                    return
                path, _, name = path.rpartition(b"/")
                stack.append(self._subdirectories(tree.directory(path), path, name))
            if (child := next(stack[-1], None)) is None:
                stack.pop()
                continue
            with suppress(AccessDenied, Exported):  # the client gets the error when it requests this one
                entries, more = self.page(child[0])
                if not more:
                    found[child[1]] = entries
                    stack.append(self._subdirectories(*child, b""))

    def _subdirectories(self, directory: InodeId, path: bytes, after: bytes) -> Iterator[tuple[InodeId, bytes]]:
        for name, dentry in records.scan_dentries(self._txn, directory, after):
            self._left -= 0.1  # a name costs much less than a listed entry
            if self._left <= 0:
                return
            if dentry.type is FileType.DIRECTORY and len(path) + len(name) < PATH_MAX:
                yield dentry.ino, path + b"/" + name if path else name


class FindData(Query[DataRanges], frozen=True):
    """Return the ranges of a file from `start` on that are not holes."""

    inode: ByPath
    start: int

    def read(self, txn: ReadTxn) -> DataRanges:
        attr = self.inode.attr(txn)
        if attr.type is not FileType.FILE:
            raise not_a_file(attr)
        found, rest = content.read_some(txn, attr.ino, self.start, max(self.start, attr.size), _RANGES_MAX)
        ranges: list[tuple[int, int]] = []
        for extent in found:
            start = ranges.pop()[0] if ranges and ranges[-1][1] == extent.offset else extent.offset
            ranges.append((start, extent.end))
        return DataRanges(format_etag(attr), ranges, rest)
