"""Finds what has changed below a directory since a snapshot, from the rows saved since then.

The time depends on the number of changes in the cluster, not on the size of the directory. Each step reads a bounded
number of rows, and the next continues at the position that it returns. An entry that was changed and then restored is
no difference (equality.py); only for that is a directory walked.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, Literal, NamedTuple

from dfslib.errors import Stale
from dfslib.model import ROOT, Attr, FileType, InodeId, User
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.equality import TreeComparison, is_equal
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.rows import Group, IndexCursor
from dfslib.namenode.history.snapshots.saving import is_modified
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.security.modes import LIST, may
from dfslib.tree import keys, records, versions
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.transactions.engine import ReadTxn, prefix_end

_STEP: Final = 100
"""Rows, and names of one file, per step: a few milliseconds of the event loop."""
_READERS_MAX: Final = 8
"""A deleted entry is reported in this many snapshots, because the newest may be of another directory."""
_WALKED_MAX: Final = 5000
"""A search below a directory with more entries than this, past and present, reads the changes of the whole cluster."""
_DIRECTORIES_MAX: Final = 100_000
"""The most directory paths that are cached."""


class Difference(NamedTuple):
    change: Literal["added", "removed", "modified"]
    path: bytes
    type: FileType


class _Paths:
    """The paths, relative to the directory `top`, of the directories that are in the same place in all `states`.

    A directory that `user` may not list has no path.
    """

    def __init__(self, top: InodeId, user: User | None) -> None:
        self._top = top
        self._user = user
        self._known: dict[InodeId, bytes | None] = {}

    def of(self, directory: InodeId, *states: ReadTxn) -> bytes | None:
        """Return a directory's path, which is empty or ends in a slash."""
        if len(self._known) > _DIRECTORIES_MAX:
            self._known.clear()
        below: list[tuple[InodeId, bytes]] = []
        while directory not in self._known:
            if not all((attr := records.find_attr(one, directory)) and may(self._user, attr, LIST) for one in states):
                self._known[directory] = None
            elif directory == self._top:
                self._known[directory] = b""
            elif directory == ROOT or (place := next(_common_names(directory, *states), None)) is None:
                self._known[directory] = None
            else:
                below.append((directory, place[1]))
                directory = place[0]
        path = self._known[directory]
        for ino, name in reversed(below):
            path = self._known[ino] = None if path is None else b"%b%b/" % (path, name)
        return path


def _common_names(ino: InodeId, *states: ReadTxn) -> Iterator[tuple[InodeId, bytes]]:
    return (place for place in records.scan_names(states[0], ino) if _is_name_of(ino, *place, *states))


def _is_name_of(ino: InodeId, parent: InodeId, name: bytes, *states: ReadTxn) -> bool:
    return all((dentry := records.get_dentry(one, parent, name)) and dentry.ino == ino for one in states)


def _past(txn: ReadTxn, snapshot: Snapshot) -> Past:
    if table.find(txn, snapshot.generation) is None:
        raise Stale("the snapshot was deleted meanwhile")
    return Past(txn, snapshot)


class Comparison:
    """Compares the directory `top` in the snapshot `old` with the same inode in a later one, or in the live tree.

    If `is_reversed`, the differences lead from the later state to the earlier one. `new_top` is the directory that has
    replaced `top` in the later state, if any.
    """

    def __init__(
        self, top: InodeId, old: Snapshot, new: Snapshot | None, user: User | None, is_reversed: bool = False,
        new_top: InodeId | None = None,
    ) -> None:  # fmt: skip
        self._user = user
        self._is_reversed = is_reversed
        self._top = top
        self._old = old
        self._new = new
        self._paths = _Paths(top, user)
        self._position = rows.index_start(old.generation)
        self._next_name = b""
        """The key of the next name of a file whose hard links take more than one step."""
        self._replaced = [] if new_top in (None, top) else [(b"", TreeComparison(top, new_top or top, user))]
        """The directories that other inodes have replaced, and that may be equal to those."""
        self._has_rows = not self._replaced

    @property
    def is_done(self) -> bool:
        return not self._has_rows and not self._replaced

    def step(self, txn: ReadTxn) -> list[Difference]:
        """Return the next differences, possibly none. Raises Stale if one of the snapshots is gone."""
        old, new = _past(txn, self._old), txn if self._new is None else _past(txn, self._new)
        if self._replaced:
            if (is_same := self._replaced[-1][1].step(old, new)) is None:
                return []
            path, _ = self._replaced.pop()
            return [] if is_same else replacement(path, FileType.DIRECTORY, FileType.DIRECTORY)
        cursor = IndexCursor(txn, self._position, None if self._new is None else self._new.generation)
        found: list[Difference] = []
        for _ in range(_STEP):
            if (row := cursor.advance()) is None:
                self._has_rows = False
                break
            group, key = row
            kind, ino = key[:1], InodeId(keys.owner(key))
            if group.since >= self._old.generation:  # an earlier row has reported the key
                cursor.skip()
            elif kind not in (keys.DENTRIES, keys.INODES) or ino > self._old.last_inode:
                cursor.skip(kind)
            elif kind == keys.INODES:
                found += self._compare_inode(ino, old, new)
                if self._next_name:
                    cursor.repeat()
                    break
            elif (directory := self._paths.of(ino, old, new)) is None:
                cursor.skip(keys.dentries(ino))
            else:
                found += self._compare_entry(ino, keys.name_of(key), directory, old, new)
        self._position = cursor.position
        return found

    def _compare_inode(self, ino: InodeId, old: ReadTxn, new: ReadTxn) -> Iterator[Difference]:
        names = keys.names(ino)
        start, self._next_name = self._next_name if self._next_name.startswith(names) else names, b""
        after = records.find_attr(new, ino)
        if after is None or (before := records.find_attr(old, ino)) is None or not is_modified(before, after):
            return
        if is_equal(old, before, new, after):
            return
        if ino == self._top:
            yield Difference("modified", b"", after.type)
            return
        for count, (key, _) in enumerate(old.scan(start, prefix_end(names))):
            if count == _STEP:
                self._next_name = key
                return
            parent, name = keys.place_of(key)
            if _is_name_of(ino, parent, name, old, new) and (directory := self._paths.of(parent, old, new)) is not None:
                yield Difference("modified", directory + name, after.type)

    def _compare_entry(
        self, parent: InodeId, name: bytes, directory: bytes, old: ReadTxn, new: ReadTxn
    ) -> list[Difference]:
        before, after = records.get_dentry(old, parent, name), records.get_dentry(new, parent, name)
        if before == after:
            return []
        if before is not None and after is not None and before.type is after.type:
            if before.type is FileType.DIRECTORY:
                self._replaced.append((directory + name, TreeComparison(before.ino, after.ino, self._user)))
                return []
            if is_equal(old, records.named_attr(old, before.ino), new, records.named_attr(new, after.ino)):
                return []
        if self._is_reversed:
            before, after = after, before
        return replacement(directory + name, before.type if before else None, after.type if after else None)


def replacement(path: bytes, before: FileType | None, after: FileType | None) -> list[Difference]:
    """Describe a name that refers to another inode than before. None means that there is none."""
    if before is not None and after is not None and FileType.DIRECTORY not in (before, after):
        return [Difference("modified", path, after)]
    removed = [] if before is None else [Difference("removed", path, before)]
    return removed if after is None else [*removed, Difference("added", path, after)]


RelativePath = tuple[bytes, ...]


class Deletion(NamedTuple):
    """An entry at the relative `path` that `snapshot` has and the live tree lacks."""

    path: RelativePath
    snapshot: Snapshot


class Window(NamedTuple):
    """The paths that a search is for: those after `after` and all below it, up to `last` unless that is empty.

    A path in `known` is wanted only from snapshots that were taken after the given time.
    """

    after: RelativePath
    last: RelativePath
    known: Mapping[RelativePath, int]


class DeletionSearch:
    """Finds the entries that were deleted below the live directory `top`, but not those below a deleted directory.

    `tops` has the snapshots that are searched, oldest first, each with the inode at the same path. For a snapshot of a
    subdirectory that is `top`. An entry may be found in several snapshots, the newest last. If its directory still
    exists, it has that directory's present path.
    """

    def __init__(
        self, txn: ReadTxn, top: InodeId, tops: Mapping[Snapshot, InodeId], user: User | None, window: Window
    ) -> None:
        self._top = top
        self._tops = tops
        self._user = user
        self._window = window
        self._directories = _directories_below(txn, {top, *tops.values()}) if tops else None
        self._paths: tuple[Snapshot, _Paths] | None = None
        self._live_paths = _Paths(top, user)
        self._position = rows.index_start(min((one.generation for one in tops), default=keys.MAX_ID))
        self.is_done = False

    def step(self, txn: ReadTxn) -> list[Deletion]:
        cursor = IndexCursor(txn, self._position)
        snapshots = [one for one in self._tops if table.find(txn, one.generation) is not None]
        found: list[Deletion] = []
        place: tuple[Group, InodeId] | None = None
        for _ in range(_STEP):
            if (row := cursor.advance()) is None:
                self.is_done = True
                break
            group, key = row
            if key[:1] != keys.DENTRIES:  # `d` keys come first
                cursor.skip()
                continue
            parent, name = keys.parent_of(key), keys.name_of(key)
            if place != (group, parent):
                if not (readers := group.readers(snapshots)):
                    cursor.skip()
                    place = None
                    continue
                past = Past(txn, readers[-1])
                above = self._wanted_directory(txn, past, cursor, parent)
                place = None if above is None else (group, parent)
            if above is None or (path := self._wanted_path(past, cursor, parent, above, name)) is None:
                continue
            if (live := self._live_directory(txn, path[:-1])) is None and not is_in_tree(txn, parent):
                cursor.skip(keys.dentries(parent))
            elif (
                (dentry := records.get_dentry(past, parent, name)) is not None
                and records.get_dentry(txn, live or parent, name) is None
                and _has_lost_name(txn, old := records.named_attr(past, dentry.ino))
                and not self._was_renamed(txn, old, past.snapshot, snapshots)
            ):
                found += (Deletion(path, one) for one in readers[-_READERS_MAX:])
        self._position = cursor.position
        return found

    def _wanted_directory(self, txn: ReadTxn, past: Past, cursor: IndexCursor, parent: InodeId) -> RelativePath | None:
        """Return a directory's path if it is searched. Otherwise move the cursor past its entries."""
        if (inside := self._directories) is not None and inside[(index := bisect_left(inside, parent))] != parent:
            cursor.seek(keys.dentries(inside[index]))
            return None
        if (directory := self._path_of(txn, parent, past)) is None:
            cursor.skip(keys.dentries(parent))
            return None
        return tuple(directory.split(b"/")[:-1])

    def _wanted_path(
        self, past: Past, cursor: IndexCursor, parent: InodeId, above: RelativePath, name: bytes
    ) -> RelativePath | None:
        """Return an entry's path if it is in the window. Otherwise move the cursor past the like of it."""
        path, (after, last, known) = (*above, name), self._window
        is_early = bool(after) and path[: len(after)] <= after
        if is_early and len(above) < len(after) and after[: len(above)] == above:
            cursor.seek(keys.dentry(parent, after[len(above)]) + b"\0")
        elif is_early or (last and path > last):
            cursor.skip(keys.dentries(parent))
        elif past.snapshot.created_ns > known.get(path, 0):
            return path
        return None

    def _path_of(self, txn: ReadTxn, directory: InodeId, past: Past) -> bytes | None:
        """Return the relative path of a directory of a snapshot: the present one, or else the one that it had."""
        if (path := self._live_paths.of(directory, txn)) is None:
            return self._paths_in(past.snapshot).of(directory, past)
        old = records.find_attr(past, directory)
        return path if old is not None and may(self._user, old, LIST) else None

    def _was_renamed(self, txn: ReadTxn, old: Attr, last: Snapshot, snapshots: Sequence[Snapshot]) -> bool:
        """Return whether the inode's version, or the snapshot after `last`, has it under another name below the top."""
        kept = versions.find(txn, old.ino) if old.is_dir or old.nlink == 1 else None
        is_inside = kept is not None and any(one.ino == self._top for one in kept.ancestors)
        if kept is not None and is_inside and not _is_name_of(old.ino, kept.parent, kept.name, Past(txn, last)):
            return True
        if (following := next((one for one in snapshots if one.generation > last.generation), None)) is None:
            return False
        past = Past(txn, following)
        if (attr := records.find_attr(past, old.ino)) is None or (not old.is_dir and attr.nlink < old.nlink):
            return False
        place = next(_common_names(old.ino, past), None)
        return place is not None and _Paths(self._tops[following], self._user).of(place[0], past) is not None

    def _paths_in(self, snapshot: Snapshot) -> _Paths:
        if self._paths is None or self._paths[0] != snapshot:
            self._paths = snapshot, _Paths(self._tops[snapshot], self._user)
        return self._paths[1]

    def _live_directory(self, txn: ReadTxn, path: RelativePath) -> InodeId | None:
        ino = self._top
        for name in path:
            if (dentry := records.get_dentry(txn, ino, name)) is None or dentry.type is not FileType.DIRECTORY:
                return None
            ino = dentry.ino
        return ino


def _directories_below(txn: ReadTxn, tops: set[InodeId]) -> list[InodeId] | None:
    """Return the directories that are or were at or below these, sorted and followed by a number above all inodes.

    Return None if that takes too long.
    """
    found, waiting, left = set(tops), list(tops), _WALKED_MAX
    while waiting:
        prefix = keys.dentries(directory := waiting.pop())
        attrs = [txn.get(keys.inode(directory)), *(row.value for row in rows.scan(txn, keys.inode(directory)))]
        if all(records.decode_attr(one).nlink == 2 for one in attrs if one is not None):  # it has had no subdirectory
            continue
        for entry in islice(rows.scan_versions(txn, prefix, prefix_end(prefix)), left):
            left -= 1
            for value in filter(None, [entry.live, *(row.value for row in entry.rows)]):
                if (dentry := records.decode_dentry(value)).type is FileType.DIRECTORY and dentry.ino not in found:
                    found.add(dentry.ino)
                    waiting.append(dentry.ino)
        if not left:
            return None
    return [*sorted(found), InodeId(keys.MAX_ID)]


def _has_lost_name(txn: ReadTxn, old: Attr) -> bool:
    """Return whether an inode has fewer names than it had, as after a deletion but not a rename."""
    if old.is_dir:
        return not is_in_tree(txn, old.ino)
    return (live := records.find_attr(txn, old.ino)) is None or live.nlink < old.nlink
