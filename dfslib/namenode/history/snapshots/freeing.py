"""Frees the rows and shadows that deleted snapshots have left behind, in short transactions."""

from __future__ import annotations

from typing import Final

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots import rows, shadows, table
from dfslib.namenode.history.snapshots.rows import Group, IndexCursor
from dfslib.tree import keys
from dfslib.tree.transactions.engine import DamagedMetadata, MetadataEngine, ReadTxn, Txn, prefix_end

_STEP: Final = 24
"""Rows, extents and seeks per transaction: a few milliseconds, during which other commits wait."""


async def free_all(engine: MetadataEngine) -> None:
    """Free everything that is queued. `engine` must not be a `TreeEngine`, which refuses changes to shadows."""
    while engine.read(has_work):
        await engine.transact(free_some)


def has_work(txn: ReadTxn) -> bool:
    return _first(txn, keys.UNFREED) is not None or _first(txn, keys.PURGED) is not None


def count_queued(txn: ReadTxn) -> int:
    """Count the deleted snapshots whose rows have yet to be freed."""
    return sum(1 for _ in txn.scan(keys.UNFREED, prefix_end(keys.UNFREED)))


def free_some(txn: Txn) -> bool:
    """Free a few rows or extents, and return False if none were left."""
    if (purged := _first(txn, keys.PURGED)) is not None:
        if shadows.dissolve(txn, InodeId(keys.last_number(purged[0])), _STEP) is not None:
            txn.delete(purged[0])
        return True
    if (unfreed := _first(txn, keys.UNFREED)) is None:
        return False
    key, position = unfreed
    generation, snapshots = keys.last_number(key), table.read_all(txn)
    # Whatever the deleted snapshot saw of a later row, the next snapshot of the whole tree sees too.
    later = (one.generation for one in snapshots if one.generation > generation and one.project == table.WHOLE_TREE)
    cursor = IndexCursor(txn, position or rows.index_start(generation), next(later, None))
    if _sweep(txn, cursor, snapshots):
        txn.delete(key)
    else:
        txn.put(key, cursor.position)
    return True


def _sweep(txn: Txn, cursor: IndexCursor, snapshots: list[table.Snapshot]) -> bool:
    """Free the next rows that no snapshot sees, and return whether the cursor has reached its end."""
    seen_to: dict[Group, int] = {}
    left = _STEP
    while left > 0:
        if (found := cursor.advance()) is None:
            return True
        group, key = found
        if group not in seen_to:
            seen_to[group] = max((one.last_inode for one in group.readers(snapshots)), default=0)
        if keys.owner(key) <= seen_to[group]:
            cursor.skip(key[:1] + seen_to[group].to_bytes(8, "big"))
        elif (removed := _free(txn, key, group.tag, left)) is None:
            cursor.repeat()
            return False
        else:
            left -= removed
        left -= 1
    return False


def _free(txn: Txn, key: bytes, tag: int, limit: int) -> int | None:
    """Free a row, and return the number of extents that its shadow had. Return None if more than `limit` are left."""
    if (row := rows.find(txn, key, tag)) is None:
        raise DamagedMetadata(f"the index of history lists the key {key!r}, which has no row")
    removed: int | None = 0
    if row.shadow:
        earlier = [one for one in rows.scan(txn, key) if one.tag < tag]
        removed = shadows.dissolve(txn, row.shadow, limit, key, earlier[-1] if earlier else None)
    if removed is not None:
        rows.delete(txn, key, row)
    return removed


def _first(txn: ReadTxn, prefix: bytes) -> tuple[bytes, bytes] | None:
    return next(txn.scan(prefix, prefix_end(prefix)), None)
