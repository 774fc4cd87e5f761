"""Moves an entry across the border of a project, where a rename is impossible: each inode carries its project's id.
A directory enters a team folder in the same way, because each inode in it needs the team's ACL.

The entry is copied to new inodes with the same attributes and blocks, and then removed. A file or a small tree takes
one transaction. A larger one is copied step by step to a hidden name beside the target, while a `Watch` notes any
change of the source or of the copy. One last transaction then renames the copy and removes the source, unless either
has changed. So the move is atomic in both cases. An `sm` key records the hidden name, so that a crash leaves no copy.

A program cannot follow its file to the new inode, so nothing moves while a mount has one of the files open for writing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from dfslib.errors import CrossesProjects, NotFound
from dfslib.model import Attr, FileType, InodeId, User
from dfslib.namenode.history.snapshots.saving import is_modified
from dfslib.namenode.operations.by_path.contents import EXTENTS_MAX
from dfslib.namenode.operations.by_path.references import DirectoryRecords
from dfslib.namenode.operations.by_path.replacing import copy_xattrs
from dfslib.namenode.operations.projects import require_not_leased
from dfslib.security.modes import SEARCH, WRITE, require
from dfslib.tree import content, keys, object_index, records, teams
from dfslib.tree.create import NewInode, create
from dfslib.tree.descriptions import move_description
from dfslib.tree.keeping import DISCARD, Removal
from dfslib.tree.link import link
from dfslib.tree.lookup import Location
from dfslib.tree.operations.names import RemovalKind, remove_name
from dfslib.tree.operations.operation import Done, Operation, unrestricted, user_of
from dfslib.tree.operations.places import Named
from dfslib.tree.rename import Name, rename
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.tree_locks import below
from dfslib.tree.unlink import reap_tree

_ENTRY_COST: Final = 5
"""Copying an entry takes about as long as copying this many extents."""
_INODES_MAX: Final = 1_000_000
"""A `Watch` needs about 200 bytes for each and its copy."""


class Mounts(Protocol):
    """What mounts are doing that the metadata does not show. The first two methods run in the transaction's thread."""

    def leased_among(self, directories: Iterable[InodeId]) -> list[InodeId]:
        """Return those of the directories in which a mount may have unflushed changes."""
        ...

    def written_files(self) -> Collection[InodeId]:
        """Return the files that may be open for writing."""
        ...

    async def require_closed(self, files: Sequence[InodeId]) -> None:
        """Raise InUse if any of these files really is open for writing."""
        ...


class MayBeWritten(Exception):
    """The move has changed nothing. Run it again if `Mounts.require_closed` accepts these files."""

    def __init__(self, files: Sequence[InodeId]) -> None:
        super().__init__("a file may be open for writing on a mount")
        self.files = files


class Entering(NamedTuple):
    """The team folder that an entry is moved into, and the user who moves it."""

    directory: Attr
    user: User | None


class TooLarge(Exception):
    """The move has changed nothing. Run `Stage` until it is done, and then the move with the result."""

    def __init__(self, source: InodeId, target_parent: InodeId, entering: Entering | None) -> None:
        super().__init__("the entry is too large to be moved in one transaction")
        self.source = source
        self.target_parent = target_parent
        self.entering = entering


class Watch:
    """Notes whether a request other than its move has changed one of the `inodes`, which are given by their keys.

    Implements `service.Observer`.
    """

    def __init__(self) -> None:
        self.inodes: set[bytes] = set()
        self.sources: set[bytes] = set()
        """Those of `inodes` that cease to exist with the move."""
        self.fresh: dict[bytes, Attr] = {}
        """The copies that the latest step has made. If it was rolled back, other files get their numbers."""
        self.has_changed = False

    def observe(self, txn: Txn, operation: Operation) -> None:
        if (staged := getattr(operation, "staged", None)) is not None and staged.watch is self:
            return
        for key, value in txn.writes.items():
            if value is None or not (key in self.inodes or key in self.fresh):  # a removal also changes the directory
                continue
            if (before := txn.before(key)) is not None:
                old = records.decode_attr(before)
                is_watched = key in self.inodes or not is_modified(self.fresh[key], old)
                self.has_changed |= is_watched and is_modified(old, records.decode_attr(value))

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

    def __init__(self, source: InodeId, place: Named, entering: Entering | None = None) -> None:
        self.source: Final = source
        self.entering: Final = entering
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
        self.watch.inodes.update(self.watch.fresh)


class MovedAway:
    """Refuses changes in the source of a large move once it has moved. Implements `service.Observer`.

    The old tree is freed in the background, and until then a program whose working directory is in it could still write
    there, and lose that.
    """

    def __init__(self, staged: Staged) -> None:
        self._sources = staged.watch.sources
        self._unfinished = keys.STAGED_MOVES + staged.place.name

    def observe(self, txn: Txn, operation: Operation) -> None:
        for key, value in txn.writes.items():
            if value is None or key not in self._sources or txn.before(self._unfinished) is not None:
                continue
            if (old := txn.before(key)) and is_modified(records.decode_attr(old), records.decode_attr(value)):
                raise NotFound("this was moved to another project: open it again by its new path")


class Stage(Operation, frozen=True):
    """Copy the next entries and extents of a large move. Raises CrossesProjects if it cannot succeed."""

    staged: Staged

    def run(self, txn: Txn, now_ns: int) -> Done:
        staged = self.staged
        staged.watch.require_unchanged()
        if len(staged.watch.inodes) > 2 * _INODES_MAX:
            raise _refusal(f"it has more than {_INODES_MAX} entries")
        staged.step = copier = _Copier(txn, list(staged.levels), staged.copies, staged.watch, staged.entering, now_ns)
        if staged.top is None:
            txn.put(keys.STAGED_MOVES + staged.place.name, records.encode(staged.place.parent))
            copier.top = copier.begin(records.get_attr(txn, staged.source), staged.place.parent, staged.place.name)
        copier.run()
        staged.watch.fresh = {keys.inode(ino): records.get_attr(txn, ino) for ino in copier.made}
        return Done(None)


class Discard(Operation, frozen=True):
    """Remove the hidden copy of a move that has failed."""

    place: Named

    def run(self, txn: Txn, now_ns: int) -> Done:
        txn.delete(keys.STAGED_MOVES + self.place.name)
        if records.get_stored_dentry(txn, self.place.parent, self.place.name) is not None:
            remove_name(txn, self.place.entry(txn), RemovalKind.TREE, now_ns, DISCARD)
        return Done(None)


def find_staged(txn: ReadTxn) -> list[Named]:
    """Return the hidden names of all moves that have neither succeeded nor been discarded."""
    return [
        Named(msgspec.msgpack.decode(parent, type=InodeId), key.removeprefix(keys.STAGED_MOVES))
        for key, parent in txn.scan(keys.STAGED_MOVES, prefix_end(keys.STAGED_MOVES))
    ]


def has_detached_trees(txn: ReadTxn) -> bool:
    """Return whether any removed tree has yet to be freed."""
    return any(records.scan_state(txn, keys.DETACHED))


def move_across(
    txn: Txn, source: Location, target: Location, staged: Staged | None, mounts: Mounts | None, now_ns: int
) -> Attr:
    """Move an entry to the free name `target`, and return its new inode. Raises TooLarge and MayBeWritten.

    It needs the permissions to remove the entry and to create the name, but none to read the files.
    """
    moved, whole, is_complete = source.attr, unrestricted(txn), True
    assert moved is not None
    directory = records.get_directory(txn, target.parent)
    require(user_of(txn), directory, WRITE | SEARCH)
    is_entering = teams.is_entering(records.get_directory(txn, source.parent), directory)
    entering = Entering(directory, user_of(txn)) if is_entering else None
    written = [] if mounts is None else _written_files(whole, moved, mounts)
    if staged is None:
        copier = _Copier(whole, [], {}, Watch(), entering, now_ns)
        top = copier.begin(moved, target.parent, target.name)
        is_complete = copier.run()
    else:
        staged.watch.require_unchanged()
        if moved.ino != staged.source or (copy := staged.place.entry(whole).attr) is None or copy.ino != staged.top:
            raise _refusal("it was replaced while it was being copied")
        if mounts is not None and copy.is_dir:
            require_not_leased(whole, copy.ino, mounts.leased_among)
        txn.delete(keys.STAGED_MOVES + staged.place.name)
        top = rename(whole, Name(staged.place.parent, staged.place.name), Name(target.parent, target.name), now_ns).ino
    remove_name(txn, source, RemovalKind.TREE, now_ns, Removal(is_kept=False, heir=top))
    if written:
        raise MayBeWritten(written)
    if not is_complete:  # only now, so that nothing is copied for a move that is refused anyway
        if moved.is_dir and any(object_index.enclosing(whole, one.parent) for one in (source, target)):
            raise CrossesProjects(
                "cannot move a directory of this size in a versioned bucket: nothing was moved; copy and then delete it"
            )
        raise TooLarge(moved.ino, target.parent, entering)
    if staged is None and moved.is_dir:
        txn.end_step()  # watchers get one event for the whole tree
        reap_tree(whole, moved.ino, now_ns)
    return records.get_attr(txn, top)


def _written_files(txn: ReadTxn, moved: Attr, mounts: Mounts) -> list[InodeId]:
    """Return the files of an entry that may be open for writing. Raises Held if a mount may have more to flush."""
    if not moved.is_dir:
        return [moved.ino] if moved.ino in mounts.written_files() else []
    require_not_leased(txn, moved.ino, mounts.leased_among)
    return sorted(below(txn, moved.ino, mounts.written_files()))


class _Copier:
    """One transaction of a copy, depth first. Until an inode is complete, only root may use it."""

    def __init__(
        self, txn: Txn, levels: list[_Level], earlier: Mapping[InodeId, InodeId], watch: Watch,
        entering: Entering | None, now_ns: int,
    ) -> None:  # fmt: skip
        self._entering = entering
        self._txn = txn
        self._earlier = earlier
        self._watch = watch
        self._now_ns = now_ns
        self._records = DirectoryRecords(txn)
        self._left = EXTENTS_MAX
        self.levels: Final = levels
        self.copies: Final[dict[InodeId, InodeId]] = {}
        self.made: Final[list[InodeId]] = []
        self.top: InodeId | None = None

    def begin(self, source: Attr, parent: InodeId, name: bytes) -> InodeId:
        """Create the copy of an entry, and return its inode. `run` fills it."""
        txn = self._txn
        self._left -= _ENTRY_COST
        if (copy := self.copies.get(source.ino) or self._earlier.get(source.ino)) is not None:
            return link(txn, copy, parent, name, self._now_ns).ino
        if source.is_dir and (record := self._records.find(source.ino)) is not None:
            raise _refusal(f"a directory in it has {record}, which a copy would lack")
        self._watch.inodes.add(key := keys.inode(source.ino))
        if source.is_dir or source.nlink == 1:
            self._watch.sources.add(key)
        new = NewInode(
            type=source.type, mode=0o700, rdev=source.rdev, target=source.target, replication=source.replication
        )
        made = create(txn, parent, name, new, self._now_ns)
        self.made.append(made.ino)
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
        wanted = source if self._entering is None else teams.moved_in(source, *self._entering)
        made = replace(wanted, ctime_ns=self._now_ns, immutable=False, lock=None, **placed)
        records.put_attr(self._txn, made)
        copy_xattrs(self._txn, source.ino, target)
        if source.type is FileType.FILE:
            move_description(self._txn, source, made)


def _refusal(reason: str) -> CrossesProjects:
    return CrossesProjects(
        f"cannot move this across the border of a project or team folder, because {reason}: nothing was moved; copy "
        "and then delete it"
    )
