"""Confines a client to the directories of its scope, wherever symbolic links or `..` lead.

Paths are resolved just as the operation resolves them, in the same transaction, and every step is checked. In the
ancestors of those directories, the client sees only the names that lead there, so it cannot learn what else exists.
A literal path cannot lead anywhere else, so it is only compared.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, DfsError, Exported, NotFound
from dfslib.model import ROOT, Attr, Entry, FileType, InodeId, User, is_in_snapshot
from dfslib.namenode.operations.by_path.changes import FindWritable
from dfslib.namenode.operations.by_path.contents import Copied
from dfslib.namenode.operations.by_path.literal import absolute
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.scope import Directory, Scope
from dfslib.namenode.operations.snapshots import RestorePart
from dfslib.security import acl
from dfslib.tree import keys, records
from dfslib.tree.lookup import Location, TreePath, resolve
from dfslib.tree.operations.names import Create, MakeDirectories
from dfslib.tree.operations.operation import Operation, Query
from dfslib.tree.operations.places import ByNumber, ByPath, Named, followed
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn

_ALLOWED_ON_ANCESTORS: Final = (GetAttr, FindWritable)
"""These queries reveal only attributes, so they are allowed on the ancestors of the scope too."""


class Bounds:
    """A ReadTxn that raises AccessDenied if a name is looked up outside the scope."""

    def __init__(self, txn: ReadTxn, scope: Scope) -> None:
        self._txn = txn
        self._above: dict[InodeId, set[bytes]] = {ROOT: set()} if scope.is_limited else {}
        """The ancestors of the scope, each with the names of its children that lead there."""
        self._inside: set[InodeId] = set()
        """The scope's directories that exist, and a cache of those below them."""
        self.last: InodeId | None = None
        """The directory of the latest lookup."""
        for path in scope.directories:
            here = ROOT
            for name in path:
                self._above.setdefault(here, set()).add(name)
                dentry = records.get_dentry(txn, here, name)
                if dentry is None or dentry.type is not FileType.DIRECTORY:
                    break
                here = dentry.ino
            else:
                self._inside.add(here)

    @property
    def number(self) -> int:
        return self._txn.number

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == keys.DENTRIES:
            self.last = keys.parent_of(key)
            if not self.has_name(self.last, keys.name_of(key)):
                raise AccessDenied("this path is outside the token's directory")
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._txn.scan(start, end)

    def has(self, directory: InodeId) -> bool:
        """Return whether `directory` is one of the scope's or lies below one."""
        visited: list[InodeId] = []
        here = directory
        while here not in self._inside:
            if here in self._above or here == ROOT:
                return False
            visited.append(here)
            here = records.get_directory(self._txn, here).parent
        self._inside.update(visited)
        return True

    def has_name(self, parent: InodeId, name: bytes) -> bool:
        """Return whether a directory entry is in scope or leads to the scope."""
        return name in self._above.get(parent, ()) or self.has(parent)

    def has_file(self, ino: InodeId) -> bool:
        """Return whether one of a file's names is in scope. That is never so for a file in a snapshot."""
        for parent, _ in () if is_in_snapshot(ino) else records.scan_names(self._txn, ino):
            with suppress(NotFound):  # in a removed tree
                if self.has(parent):
                    return True
        return False

    def is_above(self, directory: InodeId) -> bool:
        """Return whether `directory` is an ancestor of the scope."""
        return directory in self._above

    def ancestor_entries(self, directory: InodeId, user: User | None) -> list[Entry] | None:
        """Return the entries that lead to the scope, in order, or None if `directory` is not one of its ancestors."""
        if not self.is_above(directory):
            return None
        return [Entry(name, self.shown(records.get_attr(self._txn, ino), user)) for name, ino in self._leads(directory)]

    def shown(self, attr: Attr, user: User | None) -> Attr:
        """Return attributes as the client sees them. Those of an ancestor say nothing about its hidden entries.

        Its link count covers only the visible ones, its times are its birth time, and its ACLs name no other user.
        """
        if not self.is_above(attr.ino):
            return attr
        if user is not None:
            attr = replace(attr, acl=acl.entries_for(attr.acl, user), default_acl=b"")
        nlink, born_ns = 2 + len(self._leads(attr.ino)), attr.btime_ns
        return replace(attr, nlink=nlink, size=0, atime_ns=born_ns, mtime_ns=born_ns, ctime_ns=born_ns, version=0)

    def _leads(self, ancestor: InodeId) -> list[tuple[bytes, InodeId]]:
        """Return the subdirectories of an ancestor that lead to the scope, sorted by name."""
        found = ((name, records.get_dentry(self._txn, ancestor, name)) for name in sorted(self._above[ancestor]))
        return [(name, dentry.ino) for name, dentry in found if dentry and dentry.type is FileType.DIRECTORY]

    def has_attr(self, location: Location) -> bool:
        """Return whether a location is in scope. A file is judged by the directory in which it was found."""
        attr = location.attr
        return self.has(attr.ino if attr is not None and attr.is_dir else location.parent)


def attr_seen_by(txn: ReadTxn, who: Principal, attr: Attr) -> Attr:
    """Return attributes as a client sees them (`Bounds.shown`)."""
    return Bounds(txn, who.scope).shown(attr, who.user) if who.scope.is_limited and attr.is_dir else attr


def require_within(txn: ReadTxn, what: Operation | Query[object], scope: Scope) -> None:
    """Raise AccessDenied if an operation or query touches anything outside the scope.

    An inode that is addressed by number and not by path counts as outside.
    """
    if isinstance(what, Operation) and what.checks_scope:
        return
    fields = {field: getattr(what, field) for field in what.__struct_fields__}
    fields |= {field: one.place for field, one in fields.items() if isinstance(one, Copied) and not one.is_allowed}
    places = {
        field: value if isinstance(value, ByPath) else ByPath(value, followed)
        for field, value in fields.items()
        if isinstance(value, ByPath | RequestPath)
    }
    if not places or any(isinstance(value, ByNumber | Named) for value in fields.values()):
        raise AccessDenied("a token that is limited to a directory must address files by path")
    for field, place in places.items():
        if place.target.path.is_literal:
            names = absolute(txn, place.target)
            if (top := scope.top_of(names)) is not None:
                is_within = top != names or not _is_replaced(txn, top)
            else:
                is_within = isinstance(what, Query) and what.shows_ancestors and scope.is_below(names)
            if not is_within:
                raise AccessDenied("this path is outside the token's directory")
            continue
        with place.naming():
            is_changed = field != "inode" and not isinstance(what, RestorePart)  # it never replaces a directory there
            _require_place(Bounds(txn, scope), what, place, is_changed=is_changed)


def _is_replaced(txn: ReadTxn, directory: Directory) -> bool:
    """Return whether another type of file has taken the name of one of the scope's directories."""
    try:
        attr = resolve(txn, TreePath(directory, is_literal=True)).attr
    except DfsError:  # the request will fail with the same error
        return False
    return attr is not None and not attr.is_dir


def _require_place(bounds: Bounds, what: Operation | Query[object], place: ByPath, *, is_changed: bool) -> None:
    try:
        location = place.entry(bounds)
    except AccessDenied:
        raise
    except Exported as elsewhere:
        is_within = bounds.has(InodeId(elsewhere.export))
    except NotFound:
        # The operation reports this itself, unless it creates the missing directories.
        if isinstance(what, Query):
            return
        is_within = bounds.last is not None and bounds.has(bounds.last) and b".." not in place.target.path.names
    except DfsError:
        return  # the operation will fail with the same error
    else:
        if isinstance(what, Create | MakeDirectories) and location.attr is not None:
            return  # it exists and is not changed
        is_within = bounds.has_attr(location)
        if isinstance(what, Operation) and is_changed:
            is_within = is_within and bounds.has(location.parent)
        if isinstance(what, _ALLOWED_ON_ANCESTORS) and (location.attr is None or location.attr.is_dir):
            return  # an ancestor of the scope, or nothing at all
    if not is_within:
        raise AccessDenied("this path is outside the token's directory")
