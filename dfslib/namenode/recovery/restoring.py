"""From files of metadata back to a store.

A mark is set before the first key is written and taken away with the last one: a store that has it is not whole,
and is cleared and filled anew at the next start. A store that is out of date is marked, too; what it has is set
aside as a file before it is cleared.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InputOutput, Unavailable
from dfslib.migrations import too_new
from dfslib.model import InodeId
from dfslib.namenode.metadata.engine import CHECKSUMS, KEY_MAX, MetadataEngine, Txn
from dfslib.namenode.metadata.lineage import Digest
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.records import RestoredRecord, RestoringRecord
from dfslib.namenode.recovery.batches import KEPT, Batch, batches_of
from dfslib.namenode.recovery.fetching import Copy, Fetched
from dfslib.namenode.recovery.salvage import salvage
from dfslib.namenode.store.checkpoint import write_snapshot
from dfslib.namenode.store.checkpoint_format import Damaged, Header
from dfslib.runtime.disk import Disk
from dfslib.runtime.tasks import for_each
from dfslib.version import FORMAT_VERSION

_CLEARED_KEYS: Final = 20_000
"""In one transaction: few fsyncs for millions of keys."""
_INODES_SKIPPED: Final = 16_000_000
"""Numbers that may have been given out after the copy was made; they are not used a second time. Each mount takes 4,096
with the first directory that it is given on a connection."""
HOLD_S: Final = 24 * 3600.0
"""How long after a restore nothing is deleted from the datanodes, unless an operator says so before."""


async def mark(engine: MetadataEngine, cluster_id: str, *, set_aside: bool = False) -> None:
    """Durably: the store is not whole, and is to be filled from that cluster's copies alone; `set_aside`: what it
    has is to be kept as a file first."""
    record = RestoringRecord(cluster_id, set_aside)
    await engine.transact(lambda txn: records.put_restoring(txn, record))


async def set_aside(engine: MetadataEngine, path: Path, disk: Disk) -> Header | None:
    """Write all of a marked store to `path`, durably; None where it has no cluster, and so nothing of worth."""
    record = engine.read(records.get_cluster)
    if record is None:
        return None
    about = Header("checkpoint", record.cluster_id, record.epoch, 0, 0, 0)
    return await asyncio.to_thread(engine.read, lambda txn: write_snapshot(txn, about, path, disk))


async def clear(engine: MetadataEngine) -> None:
    """Delete every key but the store's own, in batches."""
    while await engine.transact(_clear_some):
        pass


def _clear_some(txn: Txn) -> int:
    found: list[bytes] = []
    for key, _ in txn.scan(b"", b"\xff" * KEY_MAX):
        if key not in KEPT and key != CHECKSUMS:
            found.append(bytes(key))
        if len(found) == _CLEARED_KEYS:
            break
    if not found:  # last, since all that is left is written anew for it
        txn.delete(CHECKSUMS)
    for key in found:
        txn.delete(key)
    return len(found)


class NotAsWritten(Exception):
    """After a file was applied, the store is not what it was where the file was made."""

    def __init__(self, copy: Copy | None) -> None:
        """`copy`: the first of which that is known."""
        super().__init__(f"what {copy[0]} at {copy[1]} leads to" if copy else "what the copies lead to")
        self.copy = copy


async def apply(
    engine: MetadataEngine,
    fetched: Fetched,
    epoch: int,
    progress: Callable[[int], None],
    *,
    one_by_one: bool = False,
    make_up: Callable[[Txn], None] = lambda _: None,
) -> None:
    """Fill an empty store that is marked, and take the mark away: then it is whole, of `epoch`, and of the copy's
    format. `make_up` changes what else cannot stay as it was, in the last transaction.

    `progress` is told how many keys have been written. Raises NotAsWritten where the keys do not add up to what they
    did at the end of a file, looked at `one_by_one` or at the end of all, where `salvage` may explain it;
    WrongCheckpoint; InputOutput where a file has changed since it was checked, or is no cluster's; Unavailable where it
    has a newer format; what the store's disk says.
    """
    done = 0
    empty = engine.history.head.digest
    copied_mark: bytes | None = None
    """The copied store's own mark is not taken over; where it had one, that counts in what its keys added up to."""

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
        raise InputOutput(f"a copy of the metadata that was right when it came is not any more: {error}") from error
    last = fetched.headers[-1]
    adds_up = _adds_up(engine.history.head.digest, empty, last, copied_mark)
    if not adds_up and not await salvage(engine, last.time_ns):
        raise NotAsWritten(None)

    def finish(txn: Txn) -> None:
        if adds_up:
            _adopt_index(txn, last, engine.run)
        _finish(epoch, last.time_ns, make_up, txn)

    await engine.transact(finish)


def _adopt_index(txn: Txn, header: Header, run: bytes) -> None:
    """Where whoever wrote the copy's last commit kept the indexes of blocks, they are right here, too."""
    index = records.get_index(txn)
    if index is not None and header.head is not None and header.head.run == index.run:
        records.put_index(txn, replace(index, run=run))


def _adds_up(now: bytes, empty: bytes, header: Header, mark: bytes | None) -> bool:
    """A file of a release that keeps no lineage does not tell what its keys added up to."""
    if header.head is None:
        return True
    wanted = Digest(header.head.digest)
    wanted.change(keys.RESTORING, mark, None)
    wanted.add(empty)
    return now == wanted.value


def begin_epoch(epoch: int, until_ns: int, txn: Txn) -> None:
    """From here on others may have changed what this store knows: what they changed after `until_ns` is missing here,
    and nothing of it is to be deleted or used a second time. The epoch is this one at least.

    Raises InputOutput where the store names no cluster, Unavailable where it has a newer format.
    """
    record = records.get_cluster(txn)
    if record is None:
        raise InputOutput("the copy of the metadata names no cluster")
    if record.format > FORMAT_VERSION:
        raise Unavailable(too_new("the copy of the metadata", record.format))
    records.put_cluster(txn, replace(record, epoch=max(epoch, record.epoch + 1)))
    txn.put(keys.LAST_INODE, records.encode(InodeId(records.last_inode(txn) + _INODES_SKIPPED)))
    records.put_restored(txn, RestoredRecord(until_ns, HOLD_S))


def _finish(epoch: int, until_ns: int, make_up: Callable[[Txn], None], txn: Txn) -> None:
    begin_epoch(epoch, until_ns, txn)
    make_up(txn)
    records.delete_restoring(txn)
