"""The part of check.py that compares the repair indexes with the block records."""

from __future__ import annotations

from collections.abc import Iterator

from dfslib.model import REPLICATION_ALL, InodeId
from dfslib.tree import keys, records
from dfslib.tree.copies import lacking, wanted_copies
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.records import IndexRecord
from dfslib.tree.transactions.engine import ReadTxn, prefix_end


def check_indexes(txn: ReadTxn, index: IndexRecord) -> Iterator[Problem]:
    """Yield mismatches between the indexes, which must be complete, and the blocks.

    This reads all blocks and the references of those in use.
    """
    for block, record in records.scan_blocks(txn):
        for node in record.nodes:
            if txn.get(keys.holding(keys.node_number(node), block)) is None:
                yield Problem(f"block is missing from the index of datanode {node}", None, block)
        if not record.wants_copies or index.after is not None:
            continue
        if txn.get(keys.unsettled(len(record.nodes), block)) is not None:
            continue
        # Repair finds replicas on drained or forgotten datanodes through the index of those datanodes.
        wanted = wanted_copies(txn, block, index.replication)
        short = lacking(record.nodes, wanted, index.nodes if wanted == REPLICATION_ALL else record.nodes)
        files = records.scan_users(txn, block)
        if short > 0 and all(txn.get(keys.recopied(ino)) is None for ino in files):
            yield Problem(f"block lacks {short} replicas but is not queued for repair", None, block)
    for key, _ in txn.scan(keys.HOLDINGS, prefix_end(keys.HOLDINGS)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or keys.owner(key) not in map(keys.node_number, known.nodes):
            yield Problem("block is in the index of a datanode that its record does not list", None, block)
    for key, _ in txn.scan(keys.UNSETTLED, prefix_end(keys.UNSETTLED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies or key != keys.unsettled(len(known.nodes), block):
            yield Problem("block is queued for repair but is unused or has a different replica count", None, block)
    for key, _ in txn.scan(keys.MISPLACED, prefix_end(keys.MISPLACED)):
        block = keys.last_number(key)
        known = records.find_block(txn, block)
        if known is None or not known.wants_copies:
            yield Problem("a block that is not in use is listed as misplaced", None, block)
    for number, _ in records.scan_state(txn, keys.RECOPIED):
        if records.find_attr(txn, InodeId(number)) is None:
            yield Problem("a missing inode is listed as having changed its replication", InodeId(number))
