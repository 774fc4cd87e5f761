"""All of the metadata at one commit, written to a file as a checkpoint. For a thread or a process of its own."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from dfslib.namenode.metadata.engine import KEY_MAX, ReadTxn
from dfslib.namenode.metadata.lineage import lineage_of, runs_of
from dfslib.namenode.namespace import records
from dfslib.namenode.store.checkpoint_format import RUNS_KEPT, Encoder, Header, in_frames
from dfslib.runtime.disk import Disk


def write_snapshot(txn: ReadTxn, about: Header, path: Path, disk: Disk) -> Header:
    """Durable when it returns, its name too; the header is `about` with the snapshot's number, format and history. A
    file that was begun and could not be ended is deleted. Raises OSError, InputOutput where the store's history cannot
    be read."""
    format, head, runs = records.get_format(txn), lineage_of(txn), runs_of(txn)[-RUNS_KEPT:]
    header = replace(about, first=0, last=txn.number, format=format, head=head, runs=runs)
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
    for some in in_frames(txn.scan(b"", b"\xff" * KEY_MAX), lambda record: len(record[0]) + len(record[1])):
        yield encoder.records(some)
    yield encoder.end()
