"""Deferred blocks: small writes whose bytes stay in the metadata until many of them go to datanodes together.

To everything that deals with extents they are blocks like all others; only their bytes lie elsewhere. BlueStore
(Aghayev et al., "File Systems Unfit as Distributed Storage Backends", 2019) defers small writes in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from crc32c import crc32c

from dfslib.model import BlockId, Extent, InodeId
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import holders, keys, records
from dfslib.namenode.namespace.records import BlockRecord


def add_deferred(txn: Txn, block: BlockId, data: bytes) -> None:
    """Enter a new block with its bytes, before extents point at it. Until they do it is garbage."""
    holders.put_block(txn, block, BlockRecord(len(data), crc32c(data), 0, (), deferred=True))
    records.put_state(txn, keys.garbage(block))
    txn.put(keys.deferred(block), data)


def find_deferred(txn: ReadTxn, block: BlockId) -> bytes | None:
    """The block's bytes, where it is deferred."""
    return txn.get(keys.deferred(block))


def find_part(txn: ReadTxn, block: BlockId, ino: InodeId, wanted: range) -> bytes | None:
    """As `find_deferred`, for who may see no more of the block than one file has of it. None also where the file does
    not have all that is wanted any more: zeros would pass for what it had."""
    data = find_deferred(txn, block)
    if data is None:
        return None
    extents: list[Extent] = []
    references = keys.references(block)
    for key, _ in txn.scan(keys.reference(block, ino, 0), prefix_end(references)):
        owner, chunk = keys.reference_target(key)
        if owner != ino:
            break
        extents += records.get_chunk(txn, ino, chunk)
    known_to = wanted.start
    for start, length in sorted((one.block_offset, one.length) for one in extents if one.block == block):
        if start <= known_to:
            known_to = max(known_to, start + length)
    return only(data, block, extents) if known_to >= wanted.stop else None


def only(data: bytes, block: BlockId, extents: Iterable[Extent]) -> bytes:
    """The block's bytes that these extents have, with zeros for all others."""
    seen = bytearray(len(data))
    for extent in extents:
        if extent.block == block:
            part = slice(extent.block_offset, extent.block_offset + extent.length)
            seen[part] = data[part]
    return bytes(seen)


def scan_deferred(txn: ReadTxn) -> Iterator[tuple[BlockId, bytes]]:
    """All deferred blocks with their bytes."""
    for key, data in txn.scan(keys.DEFERRED, prefix_end(keys.DEFERRED)):
        yield keys.block_of(key), data


def drop_unused(txn: Txn, block: BlockId) -> None:
    """Forget a deferred block that no file uses any more. Nobody was sent anywhere for its bytes, so that it need
    not be kept for anyone, as other garbage is."""
    record = records.find_block(txn, block)
    if record is not None and record.deferred and not record.live:
        holders.delete_block(txn, block, record)
