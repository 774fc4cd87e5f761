"""Moves an entry across the border of a project, where a rename is impossible: each inode carries its project's id.

The entry is copied to new inodes with the same attributes and blocks, and then removed. A file or a small tree takes
one transaction. A larger one is copied step by step to a hidden name beside the target, while a `Watch` notes any
change of the source. One last transaction then renames the copy and removes the source, unless that has changed. So the
move is atomic in both cases, and no write is lost.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import CrossesProjects
from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.history.snapshots.saving import is_modified
from dfslib.namenode.operations.by_path.contents import EXTENTS_MAX
from dfslib.namenode.operations.by_path.references import DirectoryRecords
from dfslib.namenode.operations.by_path.replacing import copy_xattrs
from dfslib.security.modes import SEARCH, WRITE, require
from dfslib.tree import content, keys, records
from dfslib.tree.create import NewInode, create
from dfslib.tree.link import link
from dfslib.tree.lookup import Location
from dfslib.tree.operations.names import RemovalKind, remove_name
from dfslib.tree.operations.operation import Done, Operation, unrestricted, user_of
from dfslib.tree.operations.places import Named
from dfslib.tree.rename import Name, rename
from dfslib.tree.transactions.engine import Txn

_ENTRY_COST: Final = 5
"""Copying an entry takes about as long as copying this many extents."""
_INODES_MAX: Final = 1_000_000
"""A `Watch` needs about 100 bytes for each."""


class TooLarge(Exception):
    """The move has changed nothing. Run `Stage` until it is done, and then the move with the result."""

    def __init__(self, source: InodeId, target_parent: InodeId) -> None:
        super().__init__("the entry is too large to be moved in one transaction")
        self.source = source
        self.target_parent = target_parent


class Watch:
    """Notes whether any client has changed one of the `inodes`, which are given by their keys.

    Implements `service.Observer`.
    """

    def __init__(self) -> None:
        self.inodes: set[bytes] = set()
        self.has_changed = False

    def observe(self, txn: Txn) -> None:
        for key in self.inodes.intersection(txn.writes):
            old, new = txn.before(key), txn.writes[key]
            if old is not None and new is not None:  # a removal also changes the directory
                self.has_changed |= is_modified(records.decode_attr(old), records.decode_attr(new))

    def require_unchanged(self) -> None:
        if self.has_changed:
            raise _refusal("it changed while it was being copied")


class _Level(NamedTuple):
    """An inode that is being copied to `target`, up to and including the entry `after` or up to the byte `offset`."""

    source: InodeId
    target: InodeId
    after: bytes = b""
    offset: int = 0


class Staged:
    """The copy of the inode `source` that `Stage` builds at `place`. Call `advance` after each of its transactions."""

    def __init__(self, source: InodeId, place: Named) -> None:
        self.source: Final = source
        self.place: Final = place
        self.watch: Final = Watch()
        self.top: InodeId | None = None
        self.levels: list[_Level] = []
        self.copies: dict[InodeId, InodeId] = {}
        """The copies of the files that have several names."""
        self.step: _Copier | None = None
        """The last run of the current transaction, which may run several times."""

    @property
    def is_complete(self) -> bool:
        return self.top is not None and not self.levels

    def advance(self) -> None:
        assert self.step is not None
        self.top, self.levels = self.top or self.step.top, self.step.levels
        self.copies |= self.step.copies


class Stage(Operation, frozen=True):
    """Copy the next entries and extents of a large move. Raises CrossesProjects if it cannot succeed."""

    staged: Staged

    def run(self, txn: Txn, now_ns: int) -> Done:
        staged = self.staged
        staged.watch.require_unchanged()
        if len(staged.watch.inodes) > _INODES_MAX:
            raise _refusal(f"it has more than {_INODES_MAX} entries")
        staged.step = copier = _Copier(txn, list(staged.levels), staged.copies, staged.watch, now_ns)
        if staged.top is None:
            copier.top = copier.begin(records.get_attr(txn, staged.source), staged.place.parent, staged.place.name)
        copier.run()
        return Done(None)


class Discard(Operation, frozen=True):
    """Remove the copy of a move, unless the move has succeeded."""

    staged: Staged

    def run(self, txn: Txn, now_ns: int) -> Done:
        location, step = self.staged.place.entry(txn), self.staged.step
        if location.attr is not None and step is not None and location.attr.ino == (self.staged.top or step.top):
            remove_name(txn, location, RemovalKind.TREE, now_ns)
        return Done(None)


def move_across(txn: Txn, source: Location, target: Location, staged: Staged | None, now_ns: int) -> Attr:
    """Move an entry to the free name `target`, and return its new inode. Raises TooLarge unless it is `staged`.

    It needs the permissions to remove the entry and to create the name, but none to read the files.
    """
    moved, whole, is_complete = source.attr, unrestricted(txn), True
    assert moved is not None
    require(user_of(txn), records.get_directory(txn, target.parent), WRITE | SEARCH)
    if staged is None:
        copier = _Copier(whole, [], {}, Watch(), now_ns)
        top = copier.begin(moved, target.parent, target.name)
        is_complete = copier.run()
    else:
        staged.watch.require_unchanged()
        if moved.ino != staged.source or (copy := staged.place.entry(whole).attr) is None or copy.ino != staged.top:
            raise _refusal("it was replaced while it was being copied")
        top = rename(whole, Name(staged.place.parent, staged.place.name), Name(target.parent, target.name), now_ns).ino
    remove_name(txn, source, RemovalKind.TREE, now_ns)
    if not is_complete:  # only now, so that nothing is copied for a move that is refused anyway
        raise TooLarge(moved.ino, target.parent)
    return records.get_attr(txn, top)


class _Copier:
    """One transaction of a copy, depth first. Until an inode is complete, only root may use it."""

    def __init__(
        self, txn: Txn, levels: list[_Level], earlier: Mapping[InodeId, InodeId], watch: Watch, now_ns: int
    ) -> None:
        self._txn = txn
        self._earlier = earlier
        self._watch = watch
        self._now_ns = now_ns
        self._records = DirectoryRecords(txn)
        self._left = EXTENTS_MAX
        self.levels: Final = levels
        self.copies: Final[dict[InodeId, InodeId]] = {}
        self.top: InodeId | None = None

    def begin(self, source: Attr, parent: InodeId, name: bytes) -> InodeId:
        """Create the copy of an entry, and return its inode. `run` fills it."""
        txn = self._txn
        self._left -= _ENTRY_COST
        if (copy := self.copies.get(source.ino) or self._earlier.get(source.ino)) is not None:
            return link(txn, copy, parent, name, self._now_ns).ino
        if source.is_dir and (record := self._records.find(source.ino)) is not None:
            raise _refusal(f"a directory in it has {record}, which a copy would lack")
        self._watch.inodes.add(keys.inode(source.ino))
        new = NewInode(
            type=source.type, mode=0o700, rdev=source.rdev, target=source.target, replication=source.replication
        )
        made = create(txn, parent, name, new, self._now_ns)
        if source.nlink > 1 and not source.is_dir:
            self.copies[source.ino] = made.ino
        self.levels.append(_Level(source.ino, made.ino))
        return made.ino

    def run(self) -> bool:
        """Copy as much as one transaction may, and return whether the copy is complete."""
        while self.levels and self._left > 0:
            level = self.levels[-1]
            source = records.get_attr(self._txn, level.source)
            if not (self._copy_entry(level) if source.is_dir else self._copy_extents(level, source)):
                self._finish(source, self.levels.pop().target)
        return not self.levels

    def _copy_entry(self, level: _Level) -> bool:
        """Begin a directory's next entry, and return whether there was one."""
        if (entry := next(records.scan_entries(self._txn, level.source, level.after), None)) is None:
            return False
        self.levels[-1] = level._replace(after=entry.name)
        self.begin(entry.attr, level.target, entry.name)
        return True

    def _copy_extents(self, level: _Level, source: Attr) -> bool:
        """Copy a file's next extents, and return whether more follow."""
        if source.type is not FileType.FILE or not source.allocated:
            return False
        pieces, rest = content.read_some(self._txn, source.ino, level.offset, source.size, self._left)
        content.write_content(self._txn, level.target, 0, pieces, self._now_ns)
        self._left -= len(pieces)
        self.levels[-1] = level._replace(offset=rest or 0)
        return rest is not None

    def _finish(self, source: Attr, target: InodeId) -> None:
        made = records.get_attr(self._txn, target)
        placed = {name: getattr(made, name) for name in ("ino", "parent", "nlink", "allocated", "project")}
        records.put_attr(self._txn, replace(source, ctime_ns=self._now_ns, immutable=False, **placed))
        copy_xattrs(self._txn, source.ino, target)


def _refusal(reason: str) -> CrossesProjects:
    return CrossesProjects(
        f"cannot move this across the border of a project, because {reason}: nothing was moved; copy and then delete it"
    )
