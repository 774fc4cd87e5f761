"""Remembers which snapshot preceded an unfinished rollback.

Every attempt takes a snapshot, because files may have been written since the last. Only the first has the state from
before the rollback, so that is the one to name.
"""

from __future__ import annotations

from msgspec.structs import replace

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.tree.transactions.engine import ReadTxn, Txn


def begin(txn: Txn, directory: InodeId, saved_as: bytes, generation: int) -> None:
    """Record that the snapshot `saved_as` precedes an attempt to roll a directory back to `generation`."""
    for one in list(table.find_labelled(txn, saved_as)):
        if one.root == directory:
            table.put(txn, replace(one, rollback_to=generation))


def first_saved(txn: ReadTxn, directory: InodeId, generation: int) -> Snapshot | None:
    """Return the oldest snapshot that preceded an unfinished rollback of a directory to `generation`."""
    return next((one for one in table.read_all(txn) if (one.root, one.rollback_to) == (directory, generation)), None)


def finish(txn: Txn, directory: InodeId) -> None:
    """Record that a rollback has finished. It supersedes all unfinished ones of the directory."""
    for one in table.read_all(txn):
        if one.root == directory and one.rollback_to:
            table.put(txn, replace(one, rollback_to=0))
