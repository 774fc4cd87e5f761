"""Points restored files at the blocks into which their bytes have been compacted or packed since (wire/moves.py)."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter

from msgspec.structs import replace

from dfslib.model import BlockId, Extent, Origin
from dfslib.namenode.blocks.moving import move_extents, pieces_of
from dfslib.namenode.history.snapshots.engine import change_tree
from dfslib.tree import records
from dfslib.tree.fsck.lost_found import FoundBlock, adopt
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.moves import Move, disjoint, find_moves, inherited
from dfslib.wire.stripes import own_origins

_end = attrgetter("end")


def recover_blocks(found: Sequence[FoundBlock], lost: Collection[BlockId], now_ns: int, txn: Txn) -> int:
    """Record unknown blocks, and return how many of them have put something into /lost+found.

    Bytes that were moved from the `lost` blocks return to their files. Snapshots must not see that as a change, so it
    follows `change_tree`. A shard is treated as an ordinary block.
    """
    unknown = [one for one in found if records.find_block(txn, one.ref.block) is None]
    moves = {one.ref.block: _needed_moves(txn, one, lost) for one in unknown}

    def adopt_rest(one: FoundBlock, tree: Txn) -> bool:
        origins = own_origins(one.ref.block, one.origins)
        if not (needed := moves.get(one.ref.block)):
            return adopt(tree, one._replace(origins=origins), now_ns)
        rest = list(_without(origins, sorted((move.to, move.to + move.size) for move in needed)))
        return adopt(tree, one._replace(origins=rest), now_ns, is_used=True) and bool(rest)

    count = change_tree(lambda tree: sum(adopt_rest(one, tree) for one in found), txn)
    for block, needed in moves.items():
        by_source = disjoint(needed)
        move_extents(txn, by_source, partial(_moved, block, by_source))
    return count


def _needed_moves(txn: ReadTxn, found: FoundBlock, lost: Collection[BlockId]) -> list[Move]:
    """Return the moves into a block of those bytes of lost blocks that files use."""
    ref = found.ref
    needed: list[Move] = []
    fitting = (one for one in find_moves(ref.block, found.origins) if one.to + one.size <= ref.size)
    moves = disjoint(one for one in fitting if one.source in lost)
    for source, pieces in pieces_of(txn, moves).items():
        needed += inherited(moves[source], (Move(source, one.start, one.end, one.start) for one in pieces))
    return needed


def _without(origins: Sequence[Origin], spans: Sequence[tuple[int, int]]) -> Iterator[Origin]:
    """Yield the parts of the origins that are outside these sorted ranges of their block."""
    for origin in origins:
        at, end = origin.block_offset, origin.block_offset + origin.length
        for first, last in (*(span for span in spans if span[0] < end and span[1] > origin.block_offset), (end, end)):
            if at < first:
                offset = origin.offset + at - origin.block_offset
                yield replace(origin, offset=offset, length=first - at, block_offset=at)
            at = max(at, last)


def _moved(block: BlockId, by_source: Mapping[BlockId, Sequence[Move]], extent: Extent) -> Iterator[Extent]:
    """Yield the parts of an extent, each in `block` if it was moved there."""
    moves, at, end = by_source.get(extent.block, ()), extent.block_offset, extent.block_offset + extent.length
    while at < end:
        index, offset = bisect_right(moves, at, key=_end), extent.offset + at - extent.block_offset
        move = moves[index] if index < len(moves) else None
        if move is not None and move.start <= at:
            stop = min(end, move.end)
            yield Extent(offset, stop - at, block, move.to + at - move.start)
        else:
            stop = end if move is None else min(end, move.start)
            yield Extent(offset, stop - at, extent.block, at)
        at = stop
