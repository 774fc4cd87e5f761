"""All changes of block records, and with them the indexes that repair goes by.

`h` says which blocks a datanode holds: what its death or its end costs, and what its report is compared with. `u` has
the blocks that repair is to look at, those with the fewest holders first. A block gets there whenever its holders
or the files that use it change, and leaves when repair has found that it has the copies that its files ask for. Which
datanodes are alive is not in the store: a block that lacks copies since its holders are away is found by `h`.

A block that only lacks a failure domain moves from `u` to `p`. It may stay there for as long as a domain is full, and
must not lengthen the rounds through `u` meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.metadata.lineage import lineage_of
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.records import BlockRecord, IndexRecord, NodeRecord


def put_block(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Enter a block, or change what is known of it."""
    change_block(txn, block, records.find_block(txn, block), record)


def change_block(txn: Txn, block: BlockId, before: BlockRecord | None, after: BlockRecord) -> None:
    """As `put_block`, for who has just read what it is before."""
    txn.put(keys.block(block), records.encode(after))
    _index(txn, block, before, after)


def delete_block(txn: Txn, block: BlockId, before: BlockRecord) -> None:
    """Forget a block that nothing uses, its bytes where they are here, and the note that it is garbage. `before`: its
    record as it is stored, which may still count the bytes that this transaction has moved away."""
    if before.deferred:
        txn.delete(keys.deferred(block))
    txn.delete(keys.block(block))
    if not before.live:
        txn.delete(keys.garbage(block))
    _index(txn, block, before, None)


def look_at(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Have repair find out whether a block has the copies that its files ask for."""
    _drop(txn, keys.misplaced(block))
    _mark(txn, block, record)


def _mark(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    if record.wants_copies:
        txn.put(keys.unsettled(len(record.nodes), block), records.encode(txn.number))


def find_mark(txn: ReadTxn, block: BlockId, record: BlockRecord) -> bytes | None:
    """Another one whenever somebody has had a block looked at; None where nobody has since it was settled. Who has
    looked at a block and finds the same record and the same mark in a transaction knows that nothing of it changed."""
    return txn.get(keys.unsettled(len(record.nodes), block))


def settled(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Record that repair has nothing to do for the block."""
    _drop(txn, keys.unsettled(len(record.nodes), block))
    _drop(txn, keys.misplaced(block))


def set_misplaced(txn: Txn, block: BlockId, record: BlockRecord) -> None:
    """Record that the block has enough replicas, but in too few failure domains."""
    _drop(txn, keys.unsettled(len(record.nodes), block))
    txn.put(keys.misplaced(block), b"")


def _index(txn: Txn, block: BlockId, before: BlockRecord | None, after: BlockRecord | None) -> None:
    were = before.nodes if before is not None else ()
    are = after.nodes if after is not None else ()
    wanted_copies = before is not None and before.wants_copies
    if were == are and wanted_copies == (after is not None and after.wants_copies):
        return
    for node in were:
        if node not in are:
            txn.delete(keys.holding(keys.node_number(node), block))
    for node in are:
        if node not in were:
            txn.put(keys.holding(keys.node_number(node), block), b"")
    if before is not None and wanted_copies:
        settled(txn, block, before)
    if after is not None:
        _mark(txn, block, after)


def _drop(txn: Txn, key: bytes) -> None:
    """Most are not there, and a deletion of nothing would go into the copies of the metadata all the same."""
    if txn.get(key) is not None:
        txn.delete(key)


def is_holder(txn: ReadTxn, node: NodeId, block: BlockId) -> bool:
    """Whether the block's record counts on the datanode to have a copy."""
    record = records.find_block(txn, block)
    return record is not None and node in record.nodes


def scan_held(txn: ReadTxn, node: NodeId, after: int = -1, last: int = keys.MAX_ID) -> Iterator[BlockId]:
    """The blocks in (after, last] that a datanode holds, in order, where the index is complete."""
    if after >= last:
        return
    number = keys.node_number(node)
    for key, _ in txn.scan(keys.holding(number, BlockId(after + 1)), keys.holding(number, BlockId(last)) + b"\0"):
        yield keys.last_number(key)


def scan_numbers(txn: ReadTxn) -> Iterator[int]:
    """The datanodes that hold anything, by their numbers in the index."""
    start = keys.HOLDINGS
    while (first := next(iter(txn.scan(start, prefix_end(keys.HOLDINGS))), None)) is not None:
        number = keys.owner(first[0])
        yield number
        start = prefix_end(keys.holdings(number))


def find_index(txn: ReadTxn) -> IndexRecord | None:
    """None where the indexes are not to be relied on: nobody has made them, or a release has written last that does not
    keep them."""
    record = records.get_index(txn)
    head = lineage_of(txn)
    return record if record is not None and head is not None and record.run == head.run else None


def drain_node(txn: Txn, node: NodeRecord) -> None:
    """Enter that a datanode is drained, or not any more. Then blocks without a copy there are looked for anew."""
    records.put_node(txn, node)
    _leave_out(txn, node.node_id)


def delete_node(txn: Txn, node: NodeId) -> None:
    txn.delete(keys.node(node))
    txn.delete(keys.admitted(node))
    _leave_out(txn, node)


def _leave_out(txn: Txn, node: NodeId) -> None:
    index = records.get_index(txn)
    if index is not None and node in index.nodes:
        records.put_index(txn, replace(index, nodes=tuple(other for other in index.nodes if other != node)))
