"""Export records: directories whose files are on another machine's disk.

Such a directory has no entries in the metadata, and `records.put_dentry` refuses to create any.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from dfslib.errors import Exported
from dfslib.model import InodeId, NodeId
from dfslib.tree import keys
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end


class ExportRecord(msgspec.Struct, frozen=True, array_like=True):
    """An export: the id of the machine that has the files, and the absolute path that it requested.

    The directory may have been renamed since.
    """

    exporter: NodeId
    path: bytes


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(ExportRecord).decode


def find_export(txn: ReadTxn, directory: InodeId) -> ExportRecord | None:
    data = txn.get(keys.export(directory))
    return None if data is None else _decode(data)


def scan_exports(txn: ReadTxn) -> Iterator[tuple[InodeId, ExportRecord]]:
    for key, data in txn.scan(keys.EXPORTS, prefix_end(keys.EXPORTS)):
        yield keys.export_of(key), _decode(data)


def put_export(txn: Txn, directory: InodeId, record: ExportRecord) -> None:
    """Mark an empty directory as an export."""
    txn.put(keys.export(directory), _encode(record))


def require_entries(txn: ReadTxn, directory: InodeId, rest: Sequence[bytes] = ()) -> None:
    """Raise Exported if the directory is an export, whose entries only the exporter knows.

    Call this when a lookup or listing finds nothing. `rest` holds the path components that remain to be resolved.
    """
    if txn.get(keys.export(directory)) is not None:
        error = Exported("the path is in an exported directory, whose files are on another machine")
        error.export, error.rest = directory, tuple(rest)
        raise error
