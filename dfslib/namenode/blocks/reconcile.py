"""What a datanode has against the metadata: its report, both in the order of block ids, and what it may delete."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.metadata.engine import ReadTxn, Txn
from dfslib.namenode.namespace import holders, keys, records


class Page(NamedTuple):
    """The blocks behind `after`, up to the last one of these or to the `last` of all. `made_after_s`: the datanode made
    the page later than this, on the monotonic clock."""

    after: int
    blocks: Sequence[int]
    last: bool
    made_after_s: float


def reconcile(txn: Txn, node: NodeId, page: Page, in_flight: InFlight, *, is_indexed: bool = False) -> list[int]:
    """Make the metadata say of the blocks of a page what `node` reports of them.

    Returns the blocks that nothing knows of: the datanode is to delete them. Blocks in flight are left
    alone either way; one that was so when the page may have been made is not missed in it. `is_indexed`: the index of
    what datanodes hold is complete, and tells what `node` is to have; else all blocks are looked at.
    """
    end = BlockId(keys.MAX_ID if page.last else page.blocks[-1])
    held = {BlockId(block) for block in page.blocks}
    noted = set(holders.scan_held(txn, node, page.after, end) if is_indexed else _noted(txn, node, page.after, end))
    unknown: list[int] = []
    for block in sorted(held - noted):
        record = records.find_block(txn, block)
        if record is not None:
            holders.put_block(txn, block, replace(record, nodes=(*record.nodes, node)))
        elif block not in in_flight:
            unknown.append(block)
    for block in sorted(noted - held):
        if block not in in_flight and not in_flight.landed_since(block, page.made_after_s):
            record = records.used_block(txn, block)
            nodes = tuple(other for other in record.nodes if other != node)
            holders.put_block(txn, block, replace(record, nodes=nodes))
    return unknown


def _noted(txn: ReadTxn, node: NodeId, after: int, last: BlockId) -> Iterator[BlockId]:
    return (block for block, record in records.scan_blocks(txn, after, last) if node in record.nodes)


def deletable(txn: ReadTxn, node: NodeId, blocks: Iterable[BlockId]) -> list[BlockId]:
    """Those of the blocks that nobody counts on `node` to have. To be asked in the step in which it is told to delete
    them: since the order was given, it may have been entered as a holder again."""
    return [block for block in blocks if not holders.is_holder(txn, node, block)]
