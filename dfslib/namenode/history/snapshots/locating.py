"""Finds where snapshots show a path: below the `.snapshots` of its nearest live ancestor that has them.

Nothing here checks permissions. A client's request then uses the path that was found, like any other.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from dfslib.errors import Exported, InvalidArgument, NotADirectory, NotFound, TooManySymlinks
from dfslib.model import ROOT, SNAPSHOTS, Attr, InodeId, is_in_snapshot
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.shown import Shown
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.tree import keys, records
from dfslib.tree.lookup import TreePath, find, path_of
from dfslib.tree.transactions.engine import ReadTxn


def live_directories(txn: ReadTxn, names: Sequence[bytes]) -> list[Attr]:
    """Return the root and the directories along a path, as far as they exist. A final symbolic link is not followed.

    Raises InvalidArgument if the path has '..' or leads into a snapshot.
    """
    if b".." in names:
        raise InvalidArgument("the path of an old version must not contain '..'")
    found = [records.get_directory(txn, ROOT)]
    with suppress(NotFound, NotADirectory, TooManySymlinks, Exported):
        for depth, name in enumerate(names, 1):
            if (dentry := records.get_dentry(txn, found[-1].ino, name)) is None:
                break
            attr = records.named_attr(txn, dentry.ino)
            if attr.target and depth < len(names):
                attr = find(txn, TreePath(names[:depth]))
            if is_in_snapshot(attr.ino):
                raise InvalidArgument("the path is in a snapshot: give the live path, without `.snapshots/NAME`")
            if not attr.is_dir:
                break
            found.append(attr)
    return found


class Locator:
    """Locates one path in snapshots. `txn` must be a `SnapshotView`. Raises as `live_directories`."""

    def __init__(self, txn: ReadTxn, names: Sequence[bytes]) -> None:
        self._txn = txn
        self._names = names
        self._directories = live_directories(txn, names)
        self._shown: dict[int, Shown | None] = {}

    def path_in(self, snapshot: Snapshot) -> list[bytes] | None:
        """Return the path in a snapshot, which may lack it, or None if the snapshot is of another directory."""
        for depth in reversed(range(len(self._directories))):
            if (shown := self._shown_at(depth)) is not None and shown.has(snapshot):
                return [*self._names[:depth], SNAPSHOTS, shown.label(snapshot), *self._names[depth:]]
        return None

    def former_path_in(self, snapshot: Snapshot) -> list[bytes] | None:
        """Like `path_in`, for the path from before its directories were renamed. Return None if none of them was."""
        past = Past(self._txn, snapshot)
        for depth in range(len(self._directories) - 1, 0, -1):
            directory = self._directories[depth]
            if snapshot.covers(directory.project) and (then := path_of(past, directory.ino)) is not None:
                names = [*then.split(b"/")[1:], *self._names[depth:]]
                return None if names == list(self._names) else _path_in(self._txn, names, snapshot)
        return None

    def find(self, label: bytes) -> Snapshot:
        """Return the snapshot that contains the path and is called NAME or NAME@ID. Raises NotFound."""
        for depth in reversed(range(len(self._directories))):
            if (shown := self._shown_at(depth)) is not None and (found := shown.find(label)) is not None:
                return found
        if (found := next(filter(self.former_path_in, table.find_labelled(self._txn, label)), None)) is not None:
            return found
        raise NotFound(f"no snapshot named {label.decode('utf-8', 'replace')!r} contains this path")

    def label(self, snapshot: Snapshot) -> bytes:
        """Return the shortest label for which `find` returns this snapshot."""
        with suppress(NotFound):
            if self.find(snapshot.name).generation == snapshot.generation:
                return snapshot.name
        return snapshot.label_with_id

    def _shown_at(self, depth: int) -> Shown | None:
        if depth not in self._shown:
            directory = self._directories[depth]
            entry = records.get_dentry(self._txn, directory.ino, SNAPSHOTS)
            is_virtual = entry is not None and is_in_snapshot(entry.ino)
            self._shown[depth] = Shown(self._txn, directory) if is_virtual else None
        return self._shown[depth]


def _path_in(txn: ReadTxn, names: Sequence[bytes], snapshot: Snapshot) -> list[bytes] | None:
    """Return `Locator.path_in` for a former path, which may lead through a stored entry named `.snapshots`."""
    with suppress(InvalidArgument):
        return Locator(txn, names).path_in(snapshot)
    return None


def describe_shadow(txn: ReadTxn, ino: InodeId) -> bytes | None:
    """Return the path of the file whose old bytes a shadow holds, with the name of a snapshot that has them."""
    file, snapshots = records.named_attr(txn, ino).parent, table.read_all(txn)
    for row in rows.scan(txn, keys.inode(file)):
        for snapshot in reversed(row.group.readers(snapshots)) if row.shadow == ino else ():
            past = Past(txn, snapshot)
            for parent, name in records.scan_names(past, file):
                if (directory := path_of(past, parent)) is not None:
                    return b"%b/%b (in snapshot %b)" % (directory, name, snapshot.name)
    return None
