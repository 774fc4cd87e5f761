"""The indexes of blocks against the blocks: a part of check.py."""

from __future__ import annotations

from collections.abc import Iterator

from dfslib.model import REPLICATION_ALL, InodeId
from dfslib.namenode.metadata.engine import ReadTxn, prefix_end
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.copies import lacking, wanted_copies
from dfslib.namenode.namespace.problem import Problem
from dfslib.namenode.namespace.records import IndexRecord


def check_indexes(txn: ReadTxn, index: IndexRecord) -> Iterator[Problem]:
    """To be asked where the indexes are kept. Reads all blocks, and the references of those that are in use."""
    for block, record in records.scan_blocks(txn):
        for node in record.nodes:
            if txn.get(keys.holding(keys.node_number(node), block)) is None:
                yield Problem(f"datanode {node} does not have the block in its index", None, block)
        if not record.wants_copies or index.after is not None:
            continue
        if txn.get(keys.unsettled(len(record.nodes), block)) is not None:
            continue
        # What it has on datanodes that are drained or forgotten, repair finds by their index.
        wanted = wanted_copies(txn, block, index.replication)
        short = lacking(record.nodes, wanted, index.nodes if wanted == REPLICATION_ALL else record.nodes)
        files = (ino for ino, _ in records.scan_references(txn, block))
        if short > 0 and all(txn.get(keys.recopied(ino)) is None for ino in files):
            yield Problem(f"block lacks {short} copies, and repair is not to look at it", None, block)
    for key, _ in txn.scan(keys.HOLDINGS, prefix_end(keys.HOLDINGS)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or keys.owner(key) not in map(keys.node_number, known.nodes):
            yield Problem("a datanode has a block in its index that does not name it", None, block)
    for key, _ in txn.scan(keys.UNSETTLED, prefix_end(keys.UNSETTLED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies or key != keys.unsettled(len(known.nodes), block):
            yield Problem("repair is to look at a block that is not in use, or has other copies", None, block)
    for key, _ in txn.scan(keys.MISPLACED, prefix_end(keys.MISPLACED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies:
            yield Problem("a block that is not in use is listed as misplaced", None, block)
    for number, _ in records.scan_state(txn, keys.RECOPIED):
        if records.find_attr(txn, InodeId(number)) is None:
            yield Problem("noted as asking for other copies, and not there", InodeId(number))
