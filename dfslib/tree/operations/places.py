"""The ways in which a request refers to its target: by path over HTTP, and by inode number and name from a mount.

A reference is resolved only in the transaction that uses it, so no rename can come in between.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

import msgspec

from dfslib.errors import Exists, IsADirectory, NotADirectory, NotFound
from dfslib.model import Attr, InodeId
from dfslib.tree import records
from dfslib.tree.exports import require_entries
from dfslib.tree.lookup import Location, TreePath, resolve
from dfslib.tree.operations.targets import RequestPath, naming
from dfslib.tree.transactions.engine import ReadTxn


class Place(Protocol):
    """A reference to a name in a directory. The entry need not exist."""

    def entry(self, txn: ReadTxn) -> Location:
        """Resolve the reference. Raises DfsError if it cannot be resolved."""
        ...

    def naming(self) -> AbstractContextManager[None]:
        """Return a context manager that adds this place's path to errors raised inside it."""
        ...


class Inode(Protocol):
    """A reference to an existing inode."""

    def number(self, txn: ReadTxn) -> InodeId:
        """Return the inode number. Raises NotFound if a path or name does not exist."""
        ...

    def attr(self, txn: ReadTxn) -> Attr:
        """Return the inode's attributes. Raises NotFound."""
        ...


class ByNumber(msgspec.Struct, frozen=True):
    """An `Inode` reference by inode number."""

    ino: InodeId

    def number(self, _: ReadTxn) -> InodeId:
        return self.ino

    def attr(self, txn: ReadTxn) -> Attr:
        return records.get_attr(txn, self.ino)


class Named(msgspec.Struct, frozen=True):
    """A `Place` or `Inode` reference by parent directory and name."""

    parent: InodeId
    name: bytes

    def entry(self, txn: ReadTxn) -> Location:
        dentry = records.get_dentry(txn, self.parent, self.name)
        return Location(self.parent, self.name, records.named_attr(txn, dentry.ino) if dentry else None)

    def naming(self) -> AbstractContextManager[None]:
        return nullcontext()

    def number(self, txn: ReadTxn) -> InodeId:
        return self.attr(txn).ino

    def attr(self, txn: ReadTxn) -> Attr:
        """Return the entry's attributes. Raises NotFound, or NotADirectory for the parent."""
        attr = self.entry(txn).attr
        if attr is None:
            records.get_directory(txn, self.parent)
            require_entries(txn, self.parent)
            raise NotFound
        return attr


class ByPath(msgspec.Struct, frozen=True):
    """A `Place` or `Inode` reference by path. `look` is one of this module's resolver functions, such as `followed`."""

    target: RequestPath
    look: Callable[[ReadTxn, RequestPath], Location]

    @property
    def must_be_dir(self) -> bool:
        return self.target.path.must_be_dir

    def entry(self, txn: ReadTxn) -> Location:
        return self.look(txn, self.target)

    def naming(self) -> AbstractContextManager[None]:
        return naming(self.target.text)

    def number(self, txn: ReadTxn) -> InodeId:
        return self.attr(txn).ino

    def attr(self, txn: ReadTxn) -> Attr:
        attr = self.entry(txn).attr
        if attr is None:
            raise NotFound
        return attr


class UnusedName(ByPath, frozen=True):
    """A `Place` for a new entry: `target`, or `fallback` if that exists. It never resolves to an existing entry."""

    fallback: RequestPath

    def chosen(self, txn: ReadTxn) -> RequestPath:
        return self.target if self.look(txn, self.target).attr is None else self.fallback

    def entry(self, txn: ReadTxn) -> Location:
        location = self.look(txn, self.chosen(txn))
        if location.attr is not None:
            raise Exists
        return location


def followed(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve a path, following all symbolic links including the last."""
    return resolve(txn, target.path)


def unfollowed(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve a path without following a final symbolic link, unless the path ends in a slash."""
    return resolve(txn, target.path, follow=False)


def entry_itself(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve an existing entry, never following a final symbolic link. A trailing slash requires a real directory."""
    location = name_itself(txn, target)
    if location.attr is None:
        raise NotFound
    if target.path.must_be_dir and not location.attr.is_dir:
        raise NotADirectory
    return location


def name_itself(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the target of a mkdir or rename, ignoring a trailing slash and not following a final symbolic link."""
    return resolve(txn, TreePath(target.path.names), follow=False)


def new_link(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the path of a new link. Raises NotFound if it is missing and ends in a slash, as only directories may."""
    location = unfollowed(txn, target)
    if location.attr is None and target.path.must_be_dir:
        raise NotFound
    return location


def file_or_new(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the path of a file to write. If it does not exist, the path must be valid for a new file."""
    location = followed(txn, target)
    if location.attr is None:
        check_new_file(target)
    return location


def check_new_file(target: RequestPath) -> None:
    """Raise IsADirectory if the path is the root or ends in a slash or '..', so that no file can be created there."""
    if target.path.must_be_dir or not target.path.names or target.path.names[-1] == b"..":
        raise IsADirectory
