"""Confines a path-scoped token to its directory, wherever symbolic links or `..` lead.

Paths are resolved just as the operation resolves them, in the same transaction, and every step is checked. In the
ancestors of its directory, the token sees only the names that lead there, so it cannot learn what else exists. A
literal path cannot lead anywhere else, so it is only compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from dfslib.errors import AccessDenied, DfsError, Exported, NotFound
from dfslib.model import ROOT, Entry, InodeId, is_in_snapshot
from dfslib.namenode.operations.by_path.changes import FindWritable
from dfslib.namenode.operations.by_path.contents import Copied
from dfslib.namenode.operations.by_path.literal import absolute
from dfslib.namenode.operations.queries import GetAttr
from dfslib.namenode.operations.snapshots import RestorePart
from dfslib.tree import keys, records
from dfslib.tree.lookup import Location
from dfslib.tree.operations.names import Create, MakeDirectories
from dfslib.tree.operations.operation import Operation, Query
from dfslib.tree.operations.places import ByNumber, ByPath, Named, followed
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn

_ALLOWED_ON_ANCESTORS: Final = (GetAttr, FindWritable)
"""These queries reveal only attributes, so they are allowed on the ancestors of the scope too."""


class Bounds:
    """A ReadTxn that raises AccessDenied if a name is looked up outside the scope, which is the directory `path`."""

    def __init__(self, txn: ReadTxn, path: Sequence[bytes]) -> None:
        self._txn = txn
        self._above: dict[InodeId, bytes] = {}
        """The ancestors of the scope, each with the name of its child that leads there."""
        self._top: InodeId | None = ROOT
        """The scope's directory, or None if it does not exist."""
        self._inside: set[InodeId] = set()
        """A cache of directories known to be in scope."""
        self.last: InodeId | None = None
        """The directory of the latest lookup."""
        for name in path:
            self._above[self._top] = name
            dentry = records.get_dentry(txn, self._top, name)
            attr = records.find_attr(txn, dentry.ino) if dentry else None
            if attr is None or not attr.is_dir:
                self._top = None
                break
            self._top = attr.ino
        if self._top is not None:
            self._inside.add(self._top)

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
        """Return whether `directory` is the scope or lies below it."""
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
        return self._above.get(parent) == name or self.has(parent)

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

    def has_attr(self, location: Location) -> bool:
        """Return whether a location is in scope. A file is judged by the directory in which it was found."""
        attr = location.attr
        return self.has(attr.ino if attr is not None and attr.is_dir else location.parent)


def require_within(txn: ReadTxn, what: Operation | Query[object], path: Sequence[bytes]) -> None:
    """Raise AccessDenied if an operation or query touches anything outside the directory `path`.

    An inode that is addressed by number and not by path counts as outside.
    """
    if isinstance(what, Operation) and what.checks_scope:
        return
    fields = {field: getattr(what, field) for field in what.__struct_fields__}
    fields |= {field: value.place for field, value in fields.items() if isinstance(value, Copied)}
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
            is_shown = isinstance(what, Query) and what.shows_ancestors and is_inside(path, names)
            if not (is_shown or is_inside(names, path)):
                raise AccessDenied("this path is outside the token's directory")
            continue
        with place.naming():
            is_changed = field != "inode" and not isinstance(what, RestorePart)  # it never replaces a directory there
            _require_place(Bounds(txn, path), what, place, is_changed=is_changed)


def is_inside(path: Sequence[bytes], top: Sequence[bytes]) -> bool:
    """Return whether a literal path is `top` or lies below it."""
    return tuple(path[: len(top)]) == tuple(top)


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


def ancestor_entries(txn: ReadTxn, path: Sequence[bytes], directory: InodeId) -> list[Entry] | None:
    """Return the entries that a token scoped to `path` may see in an ancestor of its scope, or None if `directory` is
    not an ancestor and needs no filter.
    """
    here = records.get_directory(txn, ROOT)
    for name in path:
        dentry = records.get_dentry(txn, here.ino, name)
        found = records.find_attr(txn, dentry.ino) if dentry else None
        is_there = found is not None and found.is_dir
        if here.ino == directory:
            return [Entry(name, found)] if found is not None and is_there else []
        if found is None or not is_there:
            return None
        here = found
    return None
