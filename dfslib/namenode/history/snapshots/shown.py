"""Decides which snapshots a live directory shows in `.snapshots`, and under which names.

A directory shows a snapshot only if it had the same place in it, below the snapshot's root, and if no directory above
it has become easier to enter. Otherwise moving, renaming or opening up a directory would publish what was deleted from
it while it was private. Such versions are reached through the `.snapshots` of an ancestor.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from dfslib.model import ROOT, Attr, InodeId
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.tree import records
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.transactions.engine import ReadTxn

_SEARCH_BY_ALL: Final = 0o111


class _Level(NamedTuple):
    """A live directory and its name."""

    attr: Attr
    name: bytes


class Shown:
    """The snapshots that one live directory shows."""

    def __init__(self, txn: ReadTxn, directory: Attr) -> None:
        self._txn = txn
        self._levels = _levels(txn, directory)
        self._heights = {level.attr.ino: height for height, level in enumerate(self._levels)}
        self._is_removed: dict[InodeId, bool] = {}

    def has(self, snapshot: Snapshot) -> bool:
        """Return whether the directory shows this snapshot. One whose root was removed is shown by its ancestors."""
        if not self._levels or self._levels[0].attr.ino > snapshot.last_inode:
            return False
        past = Past(self._txn, snapshot)
        height = self._heights.get(snapshot.root)
        if height is None and self._was_above(past):
            height = self._heights.get(snapshot.project or ROOT)
        if height is None:
            return False
        for (attr, name), (parent, _) in zip(self._levels[:height], self._levels[1:], strict=False):
            dentry = records.get_dentry(past, parent.ino, name)
            if (
                dentry is None
                or dentry.ino != attr.ino
                or not is_no_more_open(records.find_attr(past, parent.ino), parent)
            ):
                return False
        return True

    def find(self, label: bytes) -> Snapshot | None:
        """Return the snapshot for NAME or NAME@ID. Of several with one name, the one with the nearest root has it."""
        return min(filter(self.has, table.find_labelled(self._txn, label)), key=self._rank, default=None)

    def label(self, snapshot: Snapshot) -> bytes:
        """Return the name under which a snapshot that the directory shows is listed."""
        return snapshot.name if self.find(snapshot.name) == snapshot else snapshot.label_with_id

    def labelled(self, snapshots: Iterable[Snapshot]) -> dict[bytes, Snapshot]:
        """Return those of all the snapshots that the directory shows, by their labels."""
        found: dict[bytes, Snapshot] = {}
        for one in sorted(filter(self.has, snapshots), key=self._rank):
            found[one.label_with_id if one.name in found else one.name] = one
        return found

    def _rank(self, snapshot: Snapshot) -> tuple[int, int]:
        return self._heights.get(snapshot.root, len(self._levels)), -snapshot.generation

    def _was_above(self, past: Past) -> bool:
        """Return whether the snapshot's root has been removed, and was below this directory."""
        here, top = past.snapshot.root, past.snapshot.project or ROOT
        if here not in self._is_removed:
            self._is_removed[here] = not is_in_tree(self._txn, here)
        if not self._is_removed[here]:
            return False
        while here not in (top, ROOT, self._levels[0].attr.ino):
            here = records.named_attr(past, here).parent
        return here == self._levels[0].attr.ino


def _levels(txn: ReadTxn, directory: Attr) -> list[_Level]:
    """Return the directory and its ancestors up to the root, or nothing if it has been removed."""
    levels: list[_Level] = []
    while directory.ino != ROOT:
        if (place := next(records.scan_names(txn, directory.ino), None)) is None:
            return []
        levels.append(_Level(directory, place[1]))
        directory = records.named_attr(txn, place[0])
    return [*levels, _Level(directory, b"")]


def is_no_more_open(old: Attr | None, live: Attr, bits: int = _SEARCH_BY_ALL) -> bool:
    """Return whether everyone who has one of these mode `bits` on a directory now also had it then."""
    if old is None:
        return False
    if old.mode & bits == bits and not old.acl:
        return True
    return (old.uid, old.gid, old.acl) == (live.uid, live.gid, live.acl) and not live.mode & ~old.mode & bits
