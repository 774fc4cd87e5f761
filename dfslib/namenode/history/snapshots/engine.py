"""The metadata engine as seen by everything that reads or changes the tree for a client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from dfslib.model import REPLICATION_ALL
from dfslib.namenode.history.snapshots.locks import require_replication_kept
from dfslib.namenode.history.snapshots.saving import save_old_values
from dfslib.namenode.history.snapshots.view import SNAPSHOT_PREFIXES, SnapshotView
from dfslib.tree.lifecycle_queue import note_files
from dfslib.tree.quotas import count_usage
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Short, Txn, Watch, Writes
from dfslib.tree.transactions.history import History

T = TypeVar("T")


def change_tree(fn: Callable[[Txn], T], txn: Txn, by_path: bool = False, replication: int = REPLICATION_ALL) -> T:
    """Run a transaction that may change the tree, and then the steps that follow from what it has written.

    It sees the entries named `.snapshots` only if it works `by_path`, where they can lead to the source of a copy. A
    mount may already have acknowledged the creation of an entry with that name. `replication` is the cluster's
    default.
    """
    txn.show_snapshots(SnapshotView(txn.initial, by_path), SNAPSHOT_PREFIXES)
    result = fn(txn)
    txn.show_snapshots(txn.initial, frozenset())
    if changed := save_old_values(txn):
        require_replication_kept(txn, changed, replication)
    count_usage(txn)
    note_files(txn)
    return result


class TreeEngine:
    """A `MetadataEngine` whose reads see `.snapshots`, and whose transactions run through `change_tree`.

    Work that only moves data between blocks, or fills the store from a checkpoint, uses the engine below it.
    """

    def __init__(self, engine: MetadataEngine, replication: int = REPLICATION_ALL) -> None:
        self._engine = engine
        self._replication = replication

    def read(self, fn: Callable[[ReadTxn], T]) -> T:
        return self._engine.read(lambda txn: fn(SnapshotView(txn)))

    def read_long(self, fn: Callable[[ReadTxn], T]) -> T:
        return self._engine.read_long(lambda txn: fn(SnapshotView(txn)))

    def transact(self, fn: Callable[[Txn], T], by: object = None) -> Coroutine[Any, Any, T]:
        kind = Short if isinstance(fn, Short) else partial
        return self._engine.transact(kind(change_tree, fn, by_path=by is None, replication=self._replication), by)

    async def adopt(self, number: int, writes: Writes) -> None:
        await self._engine.adopt(number, writes)

    def watch(self, listener: Watch) -> None:
        self._engine.watch(listener)

    @property
    def history(self) -> History:
        return self._engine.history

    @property
    def positions(self) -> tuple[int, int]:
        return self._engine.positions

    @property
    def is_shared(self) -> bool:
        return self._engine.is_shared

    @property
    def run(self) -> bytes:
        return self._engine.run

    def close(self) -> None:
        self._engine.close()
