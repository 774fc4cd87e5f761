"""Locks on snapshots, and the changes that they refuse. `table.remove` itself refuses to delete a locked snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.errors import NotPermitted
from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, ROOT, InodeId
from dfslib.namenode.history.snapshots import rows, table
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.table import Kind, Snapshot
from dfslib.tree import keys, lock_clock, records
from dfslib.tree.lookup import is_below
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_NAMES_MAX: Final = 100
"""A file with more names than this, past and present, counts as being in every snapshot that has its inode."""


def lock(txn: Txn, snapshot: Snapshot, length_ns: int, now_ns: int) -> Snapshot:
    """Lock a snapshot for `length_ns` from now. Raises NotPermitted if that would shorten its lock.

    An automatic snapshot becomes a named one that expires with the lock, so it no longer gives way for space.
    """
    end_ns = lock_clock.begin(txn, length_ns, now_ns)
    if end_ns < snapshot.lock_end_ns:
        raise NotPermitted(f"a lock cannot be shortened: {table.describe_lock(txn, snapshot)}")
    if snapshot.is_automatic:
        snapshot = replace(snapshot, kind=Kind.NAMED, superseded_ns=0, expires_ns=now_ns + length_ns)
    snapshot = replace(snapshot, lock_end_ns=end_ns)
    table.put(txn, snapshot)
    return snapshot


class LockedFiles:
    """Finds the locked snapshots that have a file, within one transaction.

    A snapshot also retains files outside its directory. Its lock does not protect those.
    """

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        clock = lock_clock.read(txn)
        locked = [one for one in table.read_all(txn) if clock.holds(one.lock_end_ns)] if clock.is_running else []
        self._locked = sorted(locked, key=lambda one: -one.lock_end_ns)
        self._is_inside = {one.generation: {ROOT: False} | {one.root: True} for one in locked}
        """By generation: whether each directory that has been visited was in the snapshot's directory."""

    def holder(self, ino: InodeId) -> Snapshot | None:
        """Return the snapshot with the longest lock that has this file, or None."""
        if not (candidates := [one for one in self._locked if ino <= one.last_inode]):
            return None
        prefix = keys.names(ino)
        names = list(islice(rows.scan_versions(self._txn, prefix, prefix_end(prefix)), _NAMES_MAX + 1))
        for snapshot in candidates:
            past, known = Past(self._txn, snapshot), self._is_inside[snapshot.generation]
            parents = (keys.place_of(name.key)[0] for name in names if name.at(snapshot.generation) is not None)
            is_inside = len(names) > _NAMES_MAX or any(is_below(past, parent, known) for parent in parents)
            if is_inside and records.find_attr(past, ino) is not None:
                return snapshot
        return None


def require_replication_kept(txn: Txn, changed: Iterable[int], default: int) -> None:
    """Raise NotPermitted if the transaction has lowered the replication of a file that a locked snapshot has.

    The snapshot shares that file's blocks. `changed` are inode numbers, and `default` is the cluster's replication.
    """
    if not lock_clock.read(txn).is_running:
        return

    def replicas(value: bytes) -> float:
        setting = records.decode_attr(value).replication
        number = default if setting == REPLICATION_DEFAULT else setting
        return float("inf") if number == REPLICATION_ALL else number

    locked = None
    for ino in map(InodeId, changed):
        old, new = txn.before(keys.inode(ino)), txn.get(keys.inode(ino))
        if old is None or new is None or replicas(new) >= replicas(old) or records.decode_attr(old).is_dir:
            continue
        locked = locked or LockedFiles(txn.initial)
        if (snapshot := locked.holder(ino)) is not None:
            raise NotPermitted(f"cannot lower the file's replication: {table.describe_lock(txn, snapshot)}, and has it")
