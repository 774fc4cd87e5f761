"""The number of replicas that a block needs: the highest replication among the files that use it.

A shard needs only one, because its stripe protects it.
"""

from __future__ import annotations

from collections.abc import Collection

from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, BlockId, NodeId
from dfslib.tree import records, stripes
from dfslib.tree.transactions.engine import ReadTxn


def wanted_copies(txn: ReadTxn, block: BlockId, default: int) -> int:
    """Return the block's replica target, or REPLICATION_ALL. `default` applies to files without their own setting."""
    wanted = 1
    record = records.find_block(txn, block)
    if record is not None and record.stripe and not stripes.get_stripe(txn, record.stripe).is_decoding:
        return wanted
    for ino in records.scan_users(txn, block):
        attr = records.find_attr(txn, ino)
        asked = attr.replication if attr else REPLICATION_DEFAULT
        if asked == REPLICATION_DEFAULT:
            asked = default
        if asked == REPLICATION_ALL:
            return REPLICATION_ALL
        wanted = max(wanted, asked)
    return wanted


def lacking(holders: Collection[NodeId], wanted: int, nodes: Collection[NodeId]) -> int:
    """Return how many replicas a block lacks (negative for a surplus). `nodes` lists all datanodes, dead or alive."""
    held = sum(node in holders for node in nodes)
    return (len(nodes) if wanted == REPLICATION_ALL else wanted) - held
