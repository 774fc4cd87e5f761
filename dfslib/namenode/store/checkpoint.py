"""Writes a store to a checkpoint file, and builds an identical store from one. Run it in a thread or a child process.

The archive, `dfs backup` and the snapshots of a group all use this file format (checkpoint_format.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, BinaryIO, Final

import lmdb
from msgspec.structs import replace

from dfslib.errors import InputOutput
from dfslib.namenode.store.checkpoint_format import (
    RUNS_KEPT,
    Damaged,
    Encoder,
    Header,
    Record,
    in_frames,
    read_header,
    read_records,
)
from dfslib.namenode.store.environment import Syncs, open_durably
from dfslib.namenode.store.lmdb_txn import LmdbTxn
from dfslib.namenode.store.map_size import due_growth, grow
from dfslib.runtime.disk import Disk
from dfslib.tree import records
from dfslib.tree.transactions.engine import KEY_MAX, ReadTxn
from dfslib.tree.transactions.hash_chain import lineage_of, timelines_of

_BATCH_BYTES: Final = 8 << 20
"""Keys and values per LMDB transaction of `build_store`. It bounds the memory that a build needs."""


def write_snapshot(txn: ReadTxn, about: Header, path: Path, disk: Disk) -> Header:
    """Write all keys to a durable checkpoint file, and return its header. An incomplete file is deleted.

    The header is `about` with the store's commit number, format and history, and with its cluster ID and epoch if
    `about` has none. Raises OSError, and InputOutput if the history cannot be read.
    """
    format, head, runs = records.get_format(txn), lineage_of(txn), timelines_of(txn)[-RUNS_KEPT:]
    header = replace(about, first=0, last=txn.number, format=format, head=head, runs=runs)
    if not about.cluster_id and (cluster := records.get_cluster(txn)) is not None:
        header = replace(header, cluster_id=cluster.cluster_id, epoch=cluster.epoch)
    try:
        with path.open("wb") as file:
            for piece in _encoded(txn, header):
                file.write(piece)
            file.flush()
            disk.sync_file(file.fileno())
        disk.sync_directory(path.parent)
    except BaseException:
        path.unlink(missing_ok=True)
        raise
    return header


def _encoded(txn: ReadTxn, header: Header) -> Iterator[bytes]:
    encoder = Encoder()
    yield encoder.header(header)
    for some in in_frames(txn.scan(b"", b"\xff" * KEY_MAX), _size_of):
        yield encoder.records(some)
    yield encoder.end()


def build_store(checkpoint: Path, folder: Path, disk: Disk) -> None:
    """Create a store in an empty folder with the keys, commit number and hash chain of a checkpoint.

    The store is neither synced nor compared with its digest; `check_store` does the latter. Raises Damaged or OSError,
    and then leaves an incomplete store behind.
    """
    try:
        with checkpoint.open("rb") as file, closing(open_durably(folder, disk, Syncs.NONE)) as env:
            header = read_header(file)
            if header.kind != "checkpoint":
                raise Damaged(f"it is a {header.kind} file, not a checkpoint")
            for batch, size in _batches(file):
                _append(env, batch, size, header.last)
            with env.begin() as txn:
                store = LmdbTxn(txn)
                if (store.number, lineage_of(store)) != (header.last, header.head):
                    raise Damaged(f"the checkpoint's keys do not match commit {header.last} in its header")
    except InputOutput as error:
        raise Damaged(str(error)) from error
    except lmdb.Error as error:
        raise OSError(f"cannot build a store in {folder}: {error}") from error


def _batches(file: BinaryIO) -> Iterator[tuple[list[Record], int]]:
    """Yield the records after the header in batches, each with its size in bytes."""
    batch: list[Record] = []
    size = 0
    for some in read_records(file):
        batch += some
        size += sum(map(_size_of, some))
        if size >= _BATCH_BYTES:
            yield batch, size
            batch, size = [], 0
    if batch:
        yield batch, size


def _append(env: Any, batch: list[Record], size: int, number: int) -> None:
    if (growth := due_growth(env, size)) is not None:
        grow(env, growth)
    with env.begin(write=True) as txn:
        store = LmdbTxn(txn)
        if not store.append(batch):
            raise Damaged("its keys are out of order")
        store.set_number(number)
        store.finish()


def _size_of(record: Record) -> int:
    return len(record[0]) + len(record[1])
