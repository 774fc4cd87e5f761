"""Makes whatever shares another file's blocks wait until they are durable: copies, moves, restores and snapshots.

A file that was closed on a mount without fsync is only in the datanodes' memory. That is its writer's risk, but a
request by path is durable when it is acknowledged.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import islice

from dfslib.errors import InputOutput
from dfslib.model import BlockId, InodeId
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.operations.snapshots import TakeSnapshot
from dfslib.tree import keys, records
from dfslib.tree.operations.operation import Operation
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.tree_locks import below


class SharedBlocks:
    """Implements `service.Durability`."""

    def __init__(self, unsynced: Unsynced, writer: BlockWriter) -> None:
        self._unsynced = unsynced
        self._writer = writer

    def pending(self, txn: Txn, operation: Operation) -> Callable[[], Awaitable[None]] | None:
        noted, has_unknown = self._unsynced.all_noted()
        if not (noted or has_unknown):
            return None
        if isinstance(operation, TakeSnapshot):
            inside = below(txn, operation.inode.number(txn), list(noted))
            return partial(self._sync_tree, inside) if inside or has_unknown else None
        referred = {BlockId(keys.owner(key)) for key, value in txn.writes.items() if _adds_reference(key, value)}
        if not (shared := {block for block in referred if txn.before(keys.block(block)) is not None}):
            return None
        files = {ino for ino, blocks in list(noted.items()) if not shared.isdisjoint(list(blocks))}
        if has_unknown:
            files.update(ino for block in shared for ino in islice(records.scan_users(txn.initial, block), 1))
        return partial(self._sync, files) if files else None

    async def _sync(self, files: Collection[InodeId]) -> None:
        for ino in sorted(files):
            self._writer.recheck_holders(self._unsynced.noted(ino))
            await self._unsynced.sync(ino)

    async def _sync_tree(self, files: Collection[InodeId]) -> None:
        await self._unsynced.run_once()
        for ino in sorted(files):
            with suppress(InputOutput):  # fsck reports a lost file, which must not prevent the snapshot of all others
                if self._unsynced.noted(ino):
                    await self._sync([ino])


def _adds_reference(key: bytes, value: bytes | None) -> bool:
    return value is not None and key.startswith(keys.REFERENCES)
