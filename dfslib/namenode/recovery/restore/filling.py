"""Fills a store from archive files.

The store is marked as incomplete before the first key is written, and the last commit removes the mark. A marked store
is cleared and filled again at the next start. An outdated store is marked too, and saved to a file before it is
cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InputOutput, Unavailable
from dfslib.model import InodeId
from dfslib.namenode.recovery.restore.batches import KEPT, Batch, batches_of
from dfslib.namenode.recovery.restore.fetching import Copy, Fetched
from dfslib.namenode.recovery.restore.salvage import salvage
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import Damaged, Header
from dfslib.runtime.disk import Disk
from dfslib.runtime.tasks import for_each
from dfslib.tree import keys, records
from dfslib.tree.records import RestoredRecord, RestoringRecord
from dfslib.tree.transactions.engine import CHECKSUMS, KEY_MAX, MetadataEngine, Txn
from dfslib.tree.transactions.hash_chain import Digest
from dfslib.version import FORMAT_VERSION, too_new

_CLEARED_KEYS: Final = 20_000
"""Keys deleted per transaction, so that millions of keys need few syncs."""
_INODES_SKIPPED: Final = 16_000_000
"""Inode numbers that may have been used after the restored commit. Each mount takes 4,096 per connection, with its
first leased directory.
"""
HOLD_S: Final = 24 * 3600.0
"""How long no block is deleted after a restore, unless an operator releases the hold."""


async def mark(engine: MetadataEngine, cluster_id: str, *, set_aside: bool = False) -> None:
    """Durably mark the store as incomplete, so that it must be restored from the cluster `cluster_id`.

    With `set_aside`, its contents are saved to a file before it is cleared.
    """
    record = RestoringRecord(cluster_id, set_aside)
    await engine.transact(lambda txn: records.put_restoring(txn, record))


async def save_outdated(engine: MetadataEngine, path: Path, disk: Disk) -> Header | None:
    """Save an outdated store to `path` as a checkpoint, and return its header.

    Returns None, and writes nothing, if the store has no cluster.
    """
    record = engine.read(records.get_cluster)
    if record is None:
        return None
    about = Header("checkpoint", record.cluster_id, record.epoch, 0, 0, 0)
    return await asyncio.to_thread(engine.read, lambda txn: write_snapshot(txn, about, path, disk))


async def clear(engine: MetadataEngine) -> None:
    """Empty the store in batches, keeping only its internal keys."""
    while await engine.transact(_clear_some):
        pass


def _clear_some(txn: Txn) -> int:
    found: list[bytes] = []
    for key, _ in txn.scan(b"", b"\xff" * KEY_MAX):
        if key not in KEPT and key != CHECKSUMS:
            found.append(bytes(key))
        if len(found) == _CLEARED_KEYS:
            break
    if not found:  # last, because deleting this key rewrites all remaining values
        txn.delete(CHECKSUMS)
    for key in found:
        txn.delete(key)
    return len(found)


class NotAsWritten(Exception):
    """After a file was applied, the store's digest differs from the one in the file's header."""

    def __init__(self, copy: Copy | None) -> None:
        """Create the error. `copy` is the first archive file after which the digest was wrong, if known."""
        super().__init__(f"after {copy[0]} from {copy[1]}" if copy else "after the last file")
        self.copy = copy


async def apply(
    engine: MetadataEngine,
    fetched: Fetched,
    epoch: int,
    progress: Callable[[int], None],
    *,
    one_by_one: bool = False,
    adjust: Callable[[Txn], None] = lambda _: None,
) -> None:
    """Apply the `fetched` archive files to an empty store, and clear its "restore in progress" marker.

    The store then has `epoch`, and the format of the files. `adjust` runs in the last transaction, and `progress` gets
    the number of keys written. The digest is checked at the end, and after each file if `one_by_one`.

    Raises NotAsWritten if the digest is wrong and `salvage` cannot repair the store, WrongCheckpoint, InputOutput if a
    file has changed since its check or has no cluster, Unavailable for a newer format, and the engine's errors.
    """
    done = 0
    empty = engine.history.head.digest
    copied_mark: bytes | None = None
    """The source store's own mark. It is not copied, but it is part of the source's digest."""

    async def write(batch: Batch) -> None:
        nonlocal done, copied_mark
        await engine.transact(batch.transaction)
        done += batch.keys
        copied_mark = batch.left_out.get(keys.RESTORING, copied_mark)
        progress(done)

    try:
        if one_by_one:
            for header, path, copy in zip(fetched.headers, fetched.paths, fetched.copies, strict=True):
                await for_each(batches_of([path], is_shared=engine.is_shared), write)
                if not _adds_up(engine.history.head.digest, empty, header, copied_mark):
                    raise NotAsWritten(copy)
        else:
            await for_each(batches_of(fetched.paths, is_shared=engine.is_shared), write)
    except Damaged as error:
        raise InputOutput(f"an archive file has changed since it was checked: {error}") from error
    last = fetched.headers[-1]
    adds_up = _adds_up(engine.history.head.digest, empty, last, copied_mark)
    if not adds_up and not await salvage(engine, last.time_ns):
        raise NotAsWritten(None)

    def finish(txn: Txn) -> None:
        if adds_up:
            _adopt_index(txn, last, engine.run)
        _finish(epoch, last.time_ns, adjust, txn)

    await engine.transact(finish)


def _adopt_index(txn: Txn, header: Header, run: bytes) -> None:
    """Keep the block indexes valid if the process that made the last restored commit maintained them."""
    index = records.get_index(txn)
    if index is not None and header.head is not None and header.head.run == index.run:
        records.put_index(txn, replace(index, run=run))


def _adds_up(now: bytes, empty: bytes, header: Header, mark: bytes | None) -> bool:
    """Return whether the restored store's digest matches an archive header's. Old files without one always match."""
    if header.head is None:
        return True
    wanted = Digest(header.head.digest)
    wanted.change(keys.RESTORING, mark, None)
    wanted.add(empty)
    return now == wanted.value


def begin_epoch(epoch: int, until_ns: int, txn: Txn) -> None:
    """Start a new epoch, at least `epoch`, after a restore or a forced open.

    Changes made after `until_ns` may be missing from the store. So this suspends block deletion, and skips the inode
    numbers that they may have used. Raises InputOutput if the store has no cluster, and Unavailable for a newer format.
    """
    record = records.get_cluster(txn)
    if record is None:
        raise InputOutput("cannot restore the metadata: the archive has no cluster record")
    if record.format > FORMAT_VERSION:
        raise Unavailable(too_new("the copy of the metadata", record.format))
    records.put_cluster(txn, replace(record, epoch=max(epoch, record.epoch + 1)))
    txn.put(keys.LAST_INODE, records.encode(InodeId(records.last_inode(txn) + _INODES_SKIPPED)))
    records.put_restored(txn, RestoredRecord(until_ns, HOLD_S))


def _finish(epoch: int, until_ns: int, adjust: Callable[[Txn], None], txn: Txn) -> None:
    begin_epoch(epoch, until_ns, txn)
    adjust(txn)
    records.delete_restoring(txn)
