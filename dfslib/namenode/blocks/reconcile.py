"""Reconciles a datanode's block report with the metadata, and decides which blocks it may delete."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.tree import holders, keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn


class Page(NamedTuple):
    """One page of a block report, sorted by block id.

    It covers the ids after `after`, up to its final block, or all remaining ids if `last` is set. The datanode built it
    after the monotonic time `made_after_s`.
    """

    after: int
    blocks: Sequence[int]
    last: bool
    made_after_s: float


def reconcile(txn: Txn, node: NodeId, page: Page, in_flight: InFlight, *, is_indexed: bool = False) -> list[int]:
    """Update the replica locations of `node` to match one page of its report. Return the unknown blocks to delete.

    Blocks in flight are left alone. A block that may have been in flight when the page was built does not count as
    missing. `is_indexed` says that the per-datanode block index is complete; otherwise all blocks are scanned.
    """
    held = {BlockId(block) for block in page.blocks}
    noted = _noted(txn, node, page, is_indexed=is_indexed)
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


def has_every_block(txn: ReadTxn, node: NodeId, page: Page, *, is_indexed: bool) -> bool:
    """Return whether a page lists every block in its range that the metadata places on `node`."""
    return _noted(txn, node, page, is_indexed=is_indexed).issubset(page.blocks)


def _noted(txn: ReadTxn, node: NodeId, page: Page, *, is_indexed: bool) -> set[BlockId]:
    end = BlockId(keys.MAX_ID if page.last else page.blocks[-1])
    if is_indexed:
        return set(holders.scan_held(txn, node, page.after, end))
    return {block for block, record in records.scan_blocks(txn, page.after, end) if node in record.nodes}


def deletable(txn: ReadTxn, node: NodeId, blocks: Iterable[BlockId]) -> list[BlockId]:
    """Return those of `blocks` for which the metadata does not list `node` as a holder.

    Call it just before sending the order, with no await in between: the datanode may have become a holder again since
    the order was queued.
    """
    return [block for block in blocks if not holders.is_holder(txn, node, block)]
