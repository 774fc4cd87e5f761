"""What an operation is about, as those say it who ask: over HTTP by a path, on a mount by inodes and names.

Nothing is looked up before the transaction that uses it, so that nobody can move it in between.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

import msgspec

from dfslib.errors import IsADirectory, NotADirectory, NotFound
from dfslib.model import Attr, InodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import records
from dfslib.namenode.namespace.exports import require_entries
from dfslib.namenode.namespace.lookup import Location, TreePath, resolve
from dfslib.namenode.operations.targets import AskedPath, naming


class Place(Protocol):
    """A name in a directory, whether something has it or not."""

    @property
    def must_be_dir(self) -> bool:
        """Only a directory may be there: the path ends in a slash."""
        ...

    def entry(self, txn: ReadTxn) -> Location:
        """Where it is. Raises what keeps it from being used."""
        ...

    def naming(self) -> AbstractContextManager[None]:
        """Errors raised inside tell of this place."""
        ...


class Inode(Protocol):
    """Something that is there."""

    def number(self, txn: ReadTxn) -> InodeId:
        """Raises NotFound where a path leads to nothing."""
        ...

    def attr(self, txn: ReadTxn) -> Attr:
        """Raises NotFound."""
        ...


class ByNumber(msgspec.Struct, frozen=True):
    """An Inode."""

    ino: InodeId

    def number(self, _: ReadTxn) -> InodeId:
        return self.ino

    def attr(self, txn: ReadTxn) -> Attr:
        return records.get_attr(txn, self.ino)


class Named(msgspec.Struct, frozen=True):
    """A Place, and an Inode where something is there."""

    parent: InodeId
    name: bytes

    @property
    def must_be_dir(self) -> bool:
        return False

    def entry(self, txn: ReadTxn) -> Location:
        dentry = records.get_dentry(txn, self.parent, self.name)
        return Location(self.parent, self.name, records.named_attr(txn, dentry.ino) if dentry else None)

    def naming(self) -> AbstractContextManager[None]:
        return nullcontext()

    def number(self, txn: ReadTxn) -> InodeId:
        return self.attr(txn).ino

    def attr(self, txn: ReadTxn) -> Attr:
        """Raises NotADirectory, too: of the parent."""
        attr = self.entry(txn).attr
        if attr is None:
            records.get_directory(txn, self.parent)
            require_entries(txn, self.parent)
            raise NotFound
        return attr


class ByPath(msgspec.Struct, frozen=True):
    """A Place, and an Inode where something is there. `look` is one of the functions below."""

    target: AskedPath
    look: Callable[[ReadTxn, AskedPath], Location]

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


def followed(txn: ReadTxn, target: AskedPath) -> Location:
    """Through symbolic links, the last one too."""
    return resolve(txn, target.path)


def unfollowed(txn: ReadTxn, target: AskedPath) -> Location:
    """A symbolic link itself, unless a slash behind it asks for what it leads to."""
    return resolve(txn, target.path, follow=False)


def entry_itself(txn: ReadTxn, target: AskedPath) -> Location:
    """What is there, even where it is a symbolic link: with a slash behind, that is no directory."""
    location = name_itself(txn, target)
    if location.attr is None:
        raise NotFound
    if target.path.must_be_dir and not location.attr.is_dir:
        raise NotADirectory
    return location


def name_itself(txn: ReadTxn, target: AskedPath) -> Location:
    """Where a directory is made, or something moved to: a slash behind it changes nothing."""
    return resolve(txn, TreePath(target.path.names), follow=False)


def new_link(txn: ReadTxn, target: AskedPath) -> Location:
    """Where a link is made. With a slash behind the name only a directory could be there."""
    location = unfollowed(txn, target)
    if location.attr is None and target.path.must_be_dir:
        raise NotFound
    return location


def file_or_new(txn: ReadTxn, target: AskedPath) -> Location:
    """Where a file is written that may have to be made first: then it has a name, and no slash behind it."""
    location = followed(txn, target)
    if location.attr is None:
        check_new_file(target)
    return location


def check_new_file(target: AskedPath) -> None:
    """Raises IsADirectory where no file can be made by this path."""
    if target.path.must_be_dir or not target.path.names or target.path.names[-1] == b"..":
        raise IsADirectory
