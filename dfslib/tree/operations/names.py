"""Operations on directory entries: mkdir(2), symlink(2), mknod(2), link(2), rename(2), unlink(2)."""

from __future__ import annotations

import enum
from itertools import islice

from dfslib.errors import CrossesProjects, Exists
from dfslib.model import InodeId
from dfslib.tree import object_index, records
from dfslib.tree.create import NewInode, create, create_unnamed, make_directories
from dfslib.tree.keeping import DELETE, Removal
from dfslib.tree.link import link
from dfslib.tree.lookup import Location
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import Inode, Named, Place, followed, name_itself
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.rename import Name, exchange, rename
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.unlink import detach, rmdir, unlink


class Create(Operation, frozen=True):
    """Create an inode. If the name exists, raise Exists with `exclusive`, and otherwise return that inode unchanged."""

    place: Place
    new: NewInode
    exclusive: bool = True

    def run(self, txn: Txn, now_ns: int) -> Done:
        parent, name, attr = self.place.entry(txn)
        if attr is None:
            return Done(create(txn, parent, name, self.new, now_ns), created=True)
        if self.exclusive:
            raise Exists
        return Done(attr)


class CreateUnnamed(Operation, frozen=True):
    """Create a regular file without a name, for O_TMPFILE. `place` is its directory, with an empty name."""

    place: Named
    new: NewInode

    def run(self, txn: Txn, now_ns: int) -> Done:
        return Done(create_unnamed(txn, self.place.entry(txn).parent, self.new, now_ns), created=True)


class MakeDirectories(Operation, frozen=True):
    """Create a directory and its missing ancestors (mkdir -p). Raises Exists if the path is not a directory."""

    target: RequestPath
    new: NewInode

    def run(self, txn: Txn, now_ns: int) -> Done:
        make_directories(txn, self.target.path.names[:-1], now_ns)
        parent, name, attr = name_itself(txn, self.target)
        if attr is None:
            return Done(create(txn, parent, name, self.new, now_ns), created=True)
        found = followed(txn, self.target).attr
        if found is None or not found.is_dir:
            raise Exists
        return Done(found)


class RemovalKind(enum.Enum):
    """The kinds of entry that `Remove` may remove."""

    FILE = enum.auto()
    EMPTY_DIRECTORY = enum.auto()
    EITHER = enum.auto()
    TREE = enum.auto()
    """Any entry, recursively."""


class Remove(Operation, frozen=True):
    """Remove a FILE or an EMPTY_DIRECTORY for a mount. Raises NotFound, IsADirectory, NotADirectory, NotEmpty."""

    place: Named
    what: RemovalKind
    how: Removal = DELETE

    def run(self, txn: Txn, now_ns: int) -> Done:
        remove = unlink if self.what is RemovalKind.FILE else rmdir
        remove(txn, self.place.parent, self.place.name, now_ns, self.how)
        return Done(None)


def remove_name(txn: Txn, location: Location, what: RemovalKind, now_ns: int, how: Removal = DELETE) -> None:
    """Remove an entry because a request by path deletes it or puts another in its place. No other code does that.

    Raises the errors of `Remove`, and InvalidArgument for the root.
    """
    parent, name, attr = location
    if what is RemovalKind.TREE:
        detach(txn, parent, name, now_ns, how)
    elif what is RemovalKind.EMPTY_DIRECTORY or (what is RemovalKind.EITHER and attr is not None and attr.is_dir):
        rmdir(txn, parent, name, now_ns, how)
    else:
        unlink(txn, parent, name, now_ns, how)


class Rename(Operation, frozen=True):
    """Rename an entry for a mount, or swap two with `exchange`. tree/rename.py lists the errors."""

    source: Named
    target: Named
    noreplace: bool = False
    exchange: bool = False
    whiteout: tuple[int, int] | None = None
    uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        names = Name(self.source.parent, self.source.name), Name(self.target.parent, self.target.name)
        if self.exchange:
            exchange(txn, *names, now_ns, self.uid)
            return Done(None)
        return Done(rename(txn, *names, now_ns, noreplace=self.noreplace, whiteout=self.whiteout, uid=self.uid))


class Link(Operation, frozen=True):
    """Create a hard link to `inode` at `place`."""

    inode: Inode
    place: Place
    caller_uid: int | None = None

    def run(self, txn: Txn, now_ns: int) -> Done:
        ino = self.inode.number(txn)
        with self.place.naming():
            parent, name, _ = self.place.entry(txn)
            attr = link(txn, ino, parent, name, now_ns)
            if attr.nlink > 1 and object_index.any_versioned(txn):
                _require_unversioned(txn, ino, parent)
            return Done(attr, created=True)


def _require_unversioned(txn: Txn, ino: InodeId, parent: InodeId) -> None:
    """Refuse a hard link in or from a versioned bucket, where a write would change several keys."""
    others = (directory for directory, _ in islice(records.scan_names(txn, ino), 2))
    if any(object_index.enclosing(txn, directory) for directory in (parent, *others)):
        raise CrossesProjects("a versioned bucket has no hard links: copy the file instead")
