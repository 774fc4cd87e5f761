"""A principal that is bound to a directory: what he names has to lie there, whichever way the name leads.

Names are looked up as an operation looks them up itself, in the same transaction, and each step is checked: above the
directory there is for him what leads there, and nothing else, so that he cannot tell what others have.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dfslib.errors import AccessDenied, DfsError, Exported, NotFound
from dfslib.model import ROOT, Entry, InodeId
from dfslib.namenode.metadata.engine import ReadTxn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.lookup import Location
from dfslib.namenode.operations.names import Create, MakeDirectories
from dfslib.namenode.operations.operation import Operation, Query
from dfslib.namenode.operations.places import ByNumber, ByPath, Named, followed
from dfslib.namenode.operations.queries import FindWritable, GetAttr
from dfslib.namenode.operations.targets import AskedPath

_OF_ANY: Final = (GetAttr, FindWritable)
"""Tell no more than attributes, also of the directories above."""


class Bounds:
    """A ReadTxn that raises AccessDenied where a name is looked up outside of `path`."""

    def __init__(self, txn: ReadTxn, path: Sequence[bytes]) -> None:
        self._txn = txn
        self._above: dict[InodeId, bytes] = {}
        """Directories on the way, each with the name that leads on."""
        self._top: InodeId | None = ROOT
        """The directory; None where it is not there."""
        self._inside: set[InodeId] = set()
        """Of directories that were looked at, those that lie within."""
        self.last: InodeId | None = None
        """Where a name was looked up last."""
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
                raise AccessDenied("this is outside of what the token is for")
        return self._txn.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._txn.scan(start, end)

    def has(self, directory: InodeId) -> bool:
        """Whether it is the directory, or lies below it."""
        way: list[InodeId] = []
        here = directory
        while here not in self._inside:
            if here in self._above or here == ROOT:
                return False
            way.append(here)
            here = records.get_directory(self._txn, here).parent
        self._inside.update(way)
        return True

    def has_name(self, parent: InodeId, name: bytes) -> bool:
        """Whether the name lies within, or leads there."""
        return self._above.get(parent) == name or self.has(parent)

    def is_above(self, directory: InodeId) -> bool:
        """Whether it is on the way to the directory."""
        return directory in self._above

    def has_attr(self, location: Location) -> bool:
        """Whether what is there lies within, by the name that led to it."""
        attr = location.attr
        return self.has(attr.ino if attr is not None and attr.is_dir else location.parent)


def require_within(txn: ReadTxn, what: Operation | Query[object], path: Sequence[bytes]) -> None:
    """Raises AccessDenied where something that `what` is about lies outside of the directory `path`. What is not found
    by paths does, for all that is known here."""
    fields = {field: getattr(what, field) for field in what.__struct_fields__}
    places = {
        field: value if isinstance(value, ByPath) else ByPath(value, followed)
        for field, value in fields.items()
        if isinstance(value, ByPath | AskedPath)
    }
    if not places or any(isinstance(value, ByNumber | Named) for value in fields.values()):
        raise AccessDenied("a token for a directory is for paths")
    for field, place in places.items():
        with place.naming():
            _require_place(Bounds(txn, path), what, place, is_changed=field != "inode")


def _require_place(bounds: Bounds, what: Operation | Query[object], place: ByPath, *, is_changed: bool) -> None:
    try:
        location = place.entry(bounds)
    except AccessDenied:
        raise
    except Exported as elsewhere:
        is_within = bounds.has(InodeId(elsewhere.export))
    except NotFound:
        # The operation says so itself, unless it makes the directories that are missing.
        if isinstance(what, Query):
            return
        is_within = bounds.last is not None and bounds.has(bounds.last) and b".." not in place.target.path.names
    except DfsError:
        return  # the operation is going to fail with it
    else:
        if isinstance(what, Create | MakeDirectories) and location.attr is not None:
            return  # it is left as it is
        is_within = bounds.has_attr(location)
        if isinstance(what, Operation) and is_changed:
            is_within = is_within and bounds.has(location.parent)
        if isinstance(what, _OF_ANY) and (location.attr is None or location.attr.is_dir):
            return  # a directory above, or nothing
    if not is_within:
        raise AccessDenied("this is outside of what the token is for")


def leading_on(txn: ReadTxn, path: Sequence[bytes], directory: InodeId) -> list[Entry] | None:
    """What a principal who is bound to `path` sees in a directory above it; None where it is not above: all."""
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
