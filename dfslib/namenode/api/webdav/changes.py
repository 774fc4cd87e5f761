"""WebDAV's operations on resources. Each checks the request's preconditions and the locks in its own transaction."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, ConditionFailed, Exists, NoSpace, NotFound, NotPermitted, ReadOnly
from dfslib.model import SNAPSHOTS, Attr, FileType
from dfslib.namenode.api.webdav.guards import Checks, get_parent, get_resource, is_within
from dfslib.namenode.api.webdav.queries import check_store, read_properties
from dfslib.namenode.operations.objects.changes import ObjectOperation
from dfslib.namenode.operations.objects.contents import Source, read_content
from dfslib.namenode.operations.objects.places import Path, Place, locate, path_of
from dfslib.security.modes import READ, WRITE, require
from dfslib.tree import keys, records
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.copy import copy
from dfslib.tree.create import DEFAULT_DIRECTORY, NewInode, create
from dfslib.tree.exports import require_entries
from dfslib.tree.lookup import Location
from dfslib.tree.operations import contents
from dfslib.tree.operations.operation import Done
from dfslib.tree.operations.places import Named
from dfslib.tree.rename import Name as Entry
from dfslib.tree.rename import rename
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.tree_locks import TreeLock, delete_lock
from dfslib.tree.unlink import detach
from dfslib.tree.uploads import end_upload
from dfslib.tree.xattr import remove_xattr, set_xattr
from dfslib.wire.objects import Name
from dfslib.wire.webdav import PROPERTY_XATTR

_PROPERTIES_MAX: Final = 256
"""Dead properties of a resource, and in one request. Setting each one reads all others, in the writer's thread."""


class Change(ObjectOperation, frozen=True):
    checks: Checks

    def require_removable(self, txn: Txn, place: Place, attr: Attr) -> list[TreeLock]:
        """Check that the caller may take a resource from its name, and return the locks on and below it."""
        if len(place.names) <= len(self.checks.who.path):
            raise AccessDenied("the root, or the directory that the token is limited to, cannot be removed or replaced")
        require_entries(txn, attr.ino)  # an export only looks empty
        return self.checks.require_removable(txn, place, attr)

    def end_locks(self, txn: Txn, place: Place, attr: Attr) -> None:
        """Run `require_removable`, and end those locks."""
        for lock in self.require_removable(txn, place, attr):
            delete_lock(txn, lock)

    def require_creatable(self, txn: Txn, place: Place) -> None:
        get_parent(place)
        if place.names[-1] == SNAPSHOTS:
            raise ReadOnly("the name .snapshots is reserved")
        self.checks.require_writable(txn, place)


class Store(Change, frozen=True):
    action = "put"

    source: Source

    def run(self, txn: Txn, now_ns: int) -> Done:
        place, _ = check_store(txn, self.name, self.checks)
        new = read_content(txn, self.source, place, self.name, self.user)
        entry = Named(get_parent(place).ino, place.names[-1])
        done = contents.Put(entry, new.size, new.pieces, new.blocks, deferred=new.deferred).run(txn, now_ns)
        if new.ends is not None:
            end_upload(txn, new.ends)
        return done


class MakeCollection(Change, frozen=True):
    action = "mkdir"

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = self.checks.open(txn, self.name)
        if place.attr is not None:
            raise Exists("the resource exists")
        self.require_creatable(txn, place)
        return Done(create(txn, get_parent(place).ino, place.names[-1], DEFAULT_DIRECTORY, now_ns), created=True)


class Remove(Change, frozen=True):
    action = "delete-tree"

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = self.checks.open(txn, self.name)
        self.end_locks(txn, place, get_resource(place))
        detach(txn, get_parent(place).ino, place.names[-1], now_ns)
        return Done(None)


class Transfer(Change, frozen=True):
    """A change that has a source, `name`, and a destination."""

    target: Name
    may_overwrite: bool

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.target), path_of(txn, self.name)]

    def open_target(self, txn: Txn, source: Place) -> Place:
        target = locate(txn, self.target)
        is_same = target.attr is not None and target.attr.ino == source.found[-1].ino
        if is_same or is_within(target.names, source.names) or is_within(source.names, target.names):
            raise NotPermitted("the source and the destination are the same, or one contains the other")
        if target.attr is None:
            self.require_creatable(txn, target)
        elif not self.may_overwrite:
            raise ConditionFailed("the destination exists, and Overwrite is F")
        return target


class Copy(Transfer, frozen=True):
    """A file that is overwritten with a file keeps its inode and locks, as in a PUT."""

    action = "copy"

    staging: bytes

    def run(self, txn: Txn, now_ns: int) -> Done:
        source = self.checks.open(txn, self.name)
        if (attr := source.attr) is None:
            raise NotFound("the resource does not exist")
        require(self.user, attr, READ)
        target = self.open_target(txn, source)
        parent, name, old = get_parent(target).ino, target.names[-1], target.attr
        if old is not None and self.staging:
            self.require_removable(txn, target, old)
            name, old = self.staging, None
        elif old is not None and old.type is attr.type is FileType.FILE:
            self.checks.require_writable(txn, target)
        elif old is not None:
            self.end_locks(txn, target, old)
            detach(txn, parent, name, now_ns)
            txn.end_step()  # a separate event
            old = None
        properties = read_properties(txn, attr.ino)
        if attr.type is FileType.FILE:
            origin = Location(get_parent(source).ino, source.names[-1], attr)
            made = copy(txn, origin, Location(parent, name, old), now_ns)
        else:
            made = _create_like(txn, Entry(parent, name), attr, now_ns)
        _replace_properties(txn, made, properties)
        return Done(made, created=target.attr is None)


def _create_like(txn: Txn, entry: Entry, source: Attr, now_ns: int) -> Attr:
    """Create a directory or link that is no more open than `source`. Its owner must be able to add the members."""
    if source.type not in (FileType.DIRECTORY, FileType.SYMLINK):
        raise NotPermitted("a device, pipe or socket cannot be copied")
    mode = source.mode | 0o700
    new = NewInode(type=source.type, mode=mode, uid=source.uid, gid=source.gid, target=source.target)
    made = create(txn, *entry, new, now_ns)
    if source.acl or source.default_acl:
        made = replace(made, mode=mode, acl=source.acl, default_acl=source.default_acl)
        records.put_attr(txn, made)
    return made


def _replace_properties(txn: Txn, attr: Attr, properties: dict[bytes, bytes]) -> None:
    """Replace the dead properties of a copy, even if it has inherited a mode that forbids writing."""
    for name in read_properties(txn, attr.ino).keys() - properties.keys():
        txn.delete(keys.xattr(attr.ino, PROPERTY_XATTR + name))
    if not properties:
        return
    attr = records.get_attr(txn, attr.ino)
    records.put_attr(txn, replace(attr, mode=attr.mode | 0o200))
    for name, value in properties.items():
        txn.put(keys.xattr(attr.ino, PROPERTY_XATTR + name), value)
    records.put_attr(txn, attr)


class Move(Transfer, frozen=True):
    """Locks do not move with a resource (RFC 4918, 7.6)."""

    action = "rename"

    def run(self, txn: Txn, now_ns: int) -> Done:
        source = self.checks.open(txn, self.name)
        attr = get_resource(source)
        target = self.open_target(txn, source)
        entry = Entry(get_parent(target).ino, target.names[-1])
        self.end_locks(txn, source, attr)
        if target.attr is not None:
            self.end_locks(txn, target, target.attr)
            if attr.is_dir or target.attr.is_dir:
                detach(txn, *entry, now_ns)
                txn.end_step()
        moved = rename(txn, Entry(get_parent(source).ino, source.names[-1]), entry, now_ns)
        return Done(moved, created=target.attr is None)


class Patch(Change, frozen=True):
    """As on a mount, only the owner sets a modification time. That of another user is ignored."""

    action = "setxattr"

    properties: dict[bytes, bytes | None]
    mtime_ns: int | None

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = self.checks.open(txn, self.name)
        attr = get_resource(place)
        require(self.user, attr, WRITE)
        self.checks.require_writable(txn, place)
        added = {name for name, value in self.properties.items() if value is not None}
        kept = read_properties(txn, attr.ino).keys() - self.properties.keys() if added else set()
        if max(len(self.properties), len(kept) + len(added)) > _PROPERTIES_MAX:
            raise NoSpace(f"a resource can have at most {_PROPERTIES_MAX} dead properties")
        for name, value in self.properties.items():
            if value is not None:
                attr = set_xattr(txn, attr.ino, PROPERTY_XATTR + name, value, now_ns)
            elif txn.get(keys.xattr(attr.ino, PROPERTY_XATTR + name)) is not None:
                attr = remove_xattr(txn, attr.ino, PROPERTY_XATTR + name, now_ns)
        if self.mtime_ns is not None and (self.user is None or self.user.uid == attr.uid):
            attr = set_attrs(txn, attr.ino, AttrChange(mtime_ns=self.mtime_ns), now_ns)
        return Done(attr)
