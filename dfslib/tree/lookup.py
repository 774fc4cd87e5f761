"""Resolves paths to inodes as in path_resolution(7), without permission checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from dfslib.errors import NameTooLong, NotADirectory, NotFound, TooManySymlinks
from dfslib.model import FIRST_SNAPSHOT_INODE, NAME_MAX, ROOT, SYMLINKS_MAX, Attr, FileType, InodeId
from dfslib.tree import keys, records
from dfslib.tree.exports import require_entries
from dfslib.tree.transactions.engine import DamagedMetadata, ReadTxn

_WALKED_MAX: Final = 4096
"""The most components in one path walk, including those of symbolic links: twice what a path can have."""


class TreePath(msgspec.Struct, frozen=True):
    """A parsed path: its components, which may include '..', and whether a trailing slash requires a directory.

    In a path that `is_literal`, no symbolic link is followed, and `.snapshots` is not entered.
    """

    names: Sequence[bytes]
    must_be_dir: bool = False
    is_literal: bool = False


class Location(NamedTuple):
    """A resolved path: an existing directory, a name in it, and the attributes of that entry if it exists.

    `name` is empty if the path is the root or ends in '..'.
    """

    parent: InodeId
    name: bytes
    attr: Attr | None


def resolve(
    txn: ReadTxn, path: TreePath, *, follow: bool = True, top: InodeId = ROOT, searched: set[InodeId] | None = None
) -> Location:
    """Resolve `path` from the directory `top`. The root's '..' is itself, and the last component need not exist.

    Symbolic links are followed; the last one only with `follow` or a trailing slash. The directories in which a name is
    looked up are added to `searched`. Raises NotFound or NotADirectory for an intermediate component, TooManySymlinks,
    NameTooLong.
    """
    must_be_dir = path.must_be_dir
    follow = follow or must_be_dir
    dir_or_nothing = False  # set if the last link's target ends in a slash: nothing can be created through it
    pending = list(reversed(path.names))
    directory = top
    links = walked = 0
    while pending:
        walked += 1
        if walked > _WALKED_MAX:
            raise TooManySymlinks
        if searched is not None:
            searched.add(directory)
        name = pending.pop()
        if name == b"..":
            directory = records.get_directory(txn, records.named_attr(txn, directory).parent).ino
            continue
        if len(name) > NAME_MAX:
            raise NameTooLong  # only possible in a link's target
        dentry = records.get_dentry(txn, directory, name)
        if dentry is None or (path.is_literal and dentry.ino >= FIRST_SNAPSHOT_INODE):
            records.named_attr(txn, directory)  # damage must not look like a missing file
            require_entries(txn, directory, [name, *reversed(pending), *([b""] if must_be_dir else [])])
            if pending or dir_or_nothing:
                raise NotFound
            return Location(directory, name, None)
        if pending and dentry.type is FileType.DIRECTORY:
            directory = dentry.ino
            continue
        child = records.named_attr(txn, dentry.ino)
        if child.type is FileType.SYMLINK and (pending or follow) and not path.is_literal:
            links += 1
            if links > SYMLINKS_MAX:
                raise TooManySymlinks
            if child.target.startswith(b"/"):
                directory = ROOT
            if not pending and child.target.endswith((b"/", b"/.")):
                must_be_dir = dir_or_nothing = True
            pending += [part for part in reversed(child.target.split(b"/")) if part not in (b"", b".")]
            continue
        if pending or (must_be_dir and not child.is_dir):
            raise NotADirectory
        return Location(directory, name, child)
    end = _root(txn) if directory == ROOT else records.named_attr(txn, directory)
    return Location(end.parent, b"", end)


def _root(txn: ReadTxn) -> Attr:
    root = records.find_attr(txn, ROOT)
    if root is None or not root.is_dir:
        raise DamagedMetadata("the root directory is missing from the metadata")
    return root


def find(txn: ReadTxn, path: TreePath, *, follow: bool = True) -> Attr:
    """Return the attributes of the inode at `path`. Raises NotFound if it does not exist."""
    attr = resolve(txn, path, follow=follow).attr
    if attr is None:
        raise NotFound
    return attr


class CachingResolver:
    """Resolves many paths in one transaction, caching the directory of the previous path."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self._names: Sequence[bytes] = ()
        self._directory = _root(txn)

    def find(self, path: TreePath) -> Attr:
        """Return the attributes of the inode at `path`, with the same errors as the function `find`."""
        if not path.names or path.names[-1] == b"..":
            return find(self._txn, path)
        names = path.names[:-1]
        if names != self._names:
            self._directory, self._names = find(self._txn, TreePath(names, must_be_dir=True)), names
        dentry = records.get_dentry(self._txn, self._directory.ino, path.names[-1])
        if dentry is None:
            require_entries(self._txn, self._directory.ino, path.names[-1:])
            raise NotFound
        found = records.named_attr(self._txn, dentry.ino)
        if found.type is FileType.SYMLINK or (path.must_be_dir and not found.is_dir):
            return find(self._txn, path)
        return found


def nearest(txn: ReadTxn, names: Sequence[bytes]) -> Attr:
    """Return the inode at the path `names`, or its nearest existing ancestor."""
    here = _root(txn)
    for depth, name in enumerate(names, 1):
        if not here.is_dir:
            return here
        if name == b"..":
            here = records.get_directory(txn, here.parent)
            continue
        dentry = records.get_dentry(txn, here.ino, name)
        found = records.named_attr(txn, dentry.ino) if dentry else None
        if found and found.type is FileType.SYMLINK:
            try:
                found = resolve(txn, TreePath(names[:depth])).attr
            except NotFound:
                found = None
        if found is None:
            return here
        here = found
    return here


def is_in_tree(txn: ReadTxn, directory: InodeId) -> bool:
    """Return whether a directory is reachable from the root: it exists, and neither it nor an ancestor is detached."""
    while directory != ROOT:
        attr = records.find_attr(txn, directory)
        if attr is None or txn.get(keys.detached(directory)) is not None:
            return False
        directory = attr.parent
    return True


def is_within(txn: ReadTxn, ino: InodeId, ancestor: InodeId) -> bool:
    """Return whether directory `ino` is `ancestor` or a descendant of it."""
    while ino != ancestor:
        if ino == ROOT:
            return False
        ino = records.get_directory(txn, ino).parent
    return True


def path_of(txn: ReadTxn, directory: InodeId) -> bytes | None:
    """Return a directory's absolute path, which is empty for the root, or None if it has been removed."""
    names: list[bytes] = []
    while directory != ROOT:
        if (place := next(records.scan_names(txn, directory), None)) is None:
            return None
        directory = place[0]
        names.append(place[1])
    return b"".join(b"/" + name for name in reversed(names))


def is_below(txn: ReadTxn, directory: InodeId, known: dict[InodeId, bool]) -> bool:
    """Return whether `directory` lies in the subtree being searched.

    `known` caches the answers. The nearest ancestor in it decides, and every directory in between is added.
    """
    visited = []
    while directory not in known:
        visited.append(directory)
        if (attr := records.find_attr(txn, directory)) is None:  # removed, or not flushed yet
            known[directory] = False
        else:
            directory = attr.parent
    known.update(dict.fromkeys(visited, known[directory]))
    return known[directory]
