"""Deferred blocks: small writes whose data stays in the metadata store until many can move to datanodes together.

Extents refer to them as to any other block. BlueStore defers small writes in the same way (Aghayev et al., "File
Systems Unfit as Distributed Storage Backends", 2019).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from crc32c import crc32c

from dfslib.model import BlockId, Extent, InodeId
from dfslib.tree import holders, keys, records
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end


def add_deferred(txn: Txn, block: BlockId, data: bytes, live: int = 0) -> None:
    """Record a new deferred block, of which extents use `live` bytes. With none, it is garbage until one does."""
    holders.change_block(txn, block, None, BlockRecord(len(data), crc32c(data), live, (), deferred=True))
    txn.put(keys.deferred(block), data)
    if not live:
        records.put_state(txn, keys.garbage(block))


def find_deferred(txn: ReadTxn, block: BlockId) -> bytes | None:
    """Return a block's data, or None if the block is not deferred."""
    return txn.get(keys.deferred(block))


def find_part(txn: ReadTxn, block: BlockId, ino: InodeId, wanted: range) -> bytes | None:
    """Return a deferred block's data with every byte zeroed that the file `ino` does not use.

    Return None if the block is not deferred, or if the file no longer uses all of the `wanted` range: the caller would
    mistake the zeros for its content.
    """
    data = find_deferred(txn, block)
    if data is None:
        return None
    pages = records.scan_references(txn, block, ino)
    extents = [extent for _, start in pages for extent in records.get_page(txn, ino, start)]
    known_to = wanted.start
    for start, length in sorted((one.block_offset, one.length) for one in extents if one.block == block):
        if start <= known_to:
            known_to = max(known_to, start + length)
    return mask_data(data, block, extents) if known_to >= wanted.stop else None


def mask_data(data: bytes, block: BlockId, extents: Iterable[Extent]) -> bytes:
    """Return the block's data with every byte zeroed that these extents do not cover."""
    seen = bytearray(len(data))
    for extent in extents:
        if extent.block == block:
            part = slice(extent.block_offset, extent.block_offset + extent.length)
            seen[part] = data[part]
    return bytes(seen)


def scan_deferred(txn: ReadTxn) -> Iterator[tuple[BlockId, bytes]]:
    """Yield every deferred block with its data."""
    for key, data in txn.scan(keys.DEFERRED, prefix_end(keys.DEFERRED)):
        yield keys.block_of(key), data


def drop_unused(txn: Txn, block: BlockId) -> None:
    """Delete a deferred block if no file uses it.

    Other garbage is kept for a while because readers may have been sent to a datanode for it. That cannot happen to a
    deferred block.
    """
    record = records.find_block(txn, block)
    if record is not None and record.deferred and not record.live:
        holders.delete_block(txn, block, record)
