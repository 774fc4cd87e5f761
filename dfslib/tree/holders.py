"""Writes block records and maintains the indexes that repair uses. Every change of a block record goes through here.

The `h` index lists the blocks of each datanode. It shows what is affected when a datanode dies or is removed, and block
reports are compared with it.

The `u` index is the repair queue, with the fewest replicas first. A block enters it whenever its holders or the files
that use it change, and leaves when repair finds that it has the right number of replicas. The store does not record
which datanodes are alive, so blocks whose holders are down are found through `h`.

A block that only lacks a failure domain moves from `u` to `p`. It may stay there for as long as a domain is full, and
must not slow down the scans of `u` meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.tree import keys, records
from dfslib.tree.records import BlockRecord, IndexRecord, NodeRecord
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.transactions.hash_chain import lineage_of


def put_block(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Create or update a block's record, and update the indexes."""
    change_block(txn, block, records.find_block(txn, block), record)


def change_block(txn: Txn, block: BlockId, before: BlockRecord | None, after: BlockRecord) -> None:
    """Write a block's record like `put_block`, given the previous record that the caller has just read."""
    txn.put(keys.block(block), records.encode(after))
    if after.nodes or not after.deferred:
        _index(txn, block, before, after)


def delete_block(txn: Txn, block: BlockId, before: BlockRecord) -> None:
    """Delete an unused block's record, deferred data, garbage key and index entries.

    `before` is the record as stored, which may still count bytes that this transaction has moved away.
    """
    if before.deferred:
        txn.delete(keys.deferred(block))
    txn.delete(keys.block(block))
    if not before.live:
        txn.delete(keys.garbage(block))
    if before.nodes or not before.deferred:
        _index(txn, block, before, None)


def queue_for_repair(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Queue a block for repair, which checks whether it has the replicas that its files require."""
    _drop(txn, keys.misplaced(block))
    _enqueue(txn, block, record)


def _enqueue(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    if record.wants_copies:
        txn.put(keys.unsettled(len(record.nodes), block), records.encode(txn.number))


def find_queue_entry(txn: ReadTxn, block: BlockId, record: BlockRecord) -> bytes | None:
    """Return the value of a block's repair queue entry, or None if it is not queued.

    The value changes each time the block is queued. If both it and the record are unchanged in a later transaction,
    nothing about the block has changed.
    """
    return txn.get(keys.unsettled(len(record.nodes), block))


def settled(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Remove a block from the repair queue and from the misplaced list."""
    _drop(txn, keys.unsettled(len(record.nodes), block))
    _drop(txn, keys.misplaced(block))


def set_misplaced(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Record that the block has enough replicas, but in too few failure domains."""
    _drop(txn, keys.unsettled(len(record.nodes), block))
    txn.put(keys.misplaced(block), b"")


def _index(txn: Txn, block: BlockId, before: BlockRecord | None, after: BlockRecord | None) -> None:
    old_nodes = before.nodes if before is not None else ()
    are = after.nodes if after is not None else ()
    wanted_copies = before is not None and before.wants_copies
    if old_nodes == are and wanted_copies == (after is not None and after.wants_copies):
        return
    for node in old_nodes:
        if node not in are:
            txn.delete(keys.holding(keys.node_number(node), block))
    for node in are:
        if node not in old_nodes:
            txn.put(keys.holding(keys.node_number(node), block), b"")
    if before is not None and wanted_copies:
        settled(txn, block, before)
    if after is not None:
        _enqueue(txn, block, after)


def _drop(txn: Txn, key: bytes) -> None:
    """Delete a key only if it exists. Most do not, and a needless deletion would still go into the metadata archive."""
    if txn.get(key) is not None:
        txn.delete(key)


def is_holder(txn: ReadTxn, node: NodeId, block: BlockId) -> bool:
    """Return whether the block's record lists the datanode as a holder."""
    record = records.find_block(txn, block)
    return record is not None and node in record.nodes


def scan_held(txn: ReadTxn, node: NodeId, after: int = -1, last: int = keys.MAX_ID) -> Iterator[BlockId]:
    """Yield the datanode's blocks with ids in (after, last], in order. The index must be complete."""
    if after >= last:
        return
    number = keys.node_number(node)
    for key, _ in txn.scan(keys.holding(number, BlockId(after + 1)), keys.holding(number, BlockId(last)) + b"\0"):
        yield keys.last_number(key)


def scan_numbers(txn: ReadTxn) -> Iterator[int]:
    """Yield the index numbers (`keys.node_number`) of the datanodes that hold any block."""
    start = keys.HOLDINGS
    while (first := next(iter(txn.scan(start, prefix_end(keys.HOLDINGS))), None)) is not None:
        number = keys.owner(first[0])
        yield number
        start = prefix_end(keys.holdings(number))


def find_index(txn: ReadTxn) -> IndexRecord | None:
    """Return the state of the repair indexes, or None if the indexes cannot be trusted.

    That is the case if they were never built, or if the last writer was a release that does not maintain them.
    """
    record = records.get_index(txn)
    head = lineage_of(txn)
    return record if record is not None and head is not None and record.run == head.run else None


def drain_node(txn: Txn, node: NodeRecord) -> None:
    """Store a datanode's record after its drain state changed, and make repair rescan for blocks that it lacks."""
    records.put_node(txn, node)
    _exclude_from_index(txn, node.node_id)


def delete_node(txn: Txn, node: NodeId) -> None:
    txn.delete(keys.node(node))
    txn.delete(keys.admitted(node))
    _exclude_from_index(txn, node)


def _exclude_from_index(txn: Txn, node: NodeId) -> None:
    index = records.get_index(txn)
    if index is not None and node in index.nodes:
        records.put_index(txn, replace(index, nodes=tuple(other for other in index.nodes if other != node)))
