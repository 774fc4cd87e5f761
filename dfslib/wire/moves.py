"""Records in a block's footer which older blocks its bytes were moved from.

Restored metadata may refer to a block that compaction has replaced since. Blocks never change, so a move is exact
whatever has happened to the files. A block inherits the moves of its sources, because it may be compacted again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Annotated, Final

import msgspec

from dfslib.model import BLOCK_SIZE, BlockId, InodeId, Origin
from dfslib.wire.routes import MAX_ORIGIN_BYTES, ORIGIN_OVERHEAD
from dfslib.wire.stripes import find_label
from dfslib.wire.undecodable import UNDECODABLE

_LABEL: Final = b"\0moves"
"""Starts the path of the empty origin that holds the moves. No file's path contains NUL."""
_Offset = Annotated[int, msgspec.Meta(ge=0, le=BLOCK_SIZE)]


class Move(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The bytes [start, end) of the block `source` are at the offset `to` of another block."""

    source: Annotated[BlockId, msgspec.Meta(ge=0)]
    start: _Offset
    end: _Offset
    to: _Offset

    @property
    def size(self) -> int:
        return self.end - self.start


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[Move]).decode
_end = attrgetter("end")


def with_moves(origins: Sequence[Origin], moves: Iterable[Move]) -> list[Origin]:
    """Return a block's origins with as many of the first moves as fit into its footer."""
    left, kept = MAX_ORIGIN_BYTES - len(_encode(origins)) - len(_LABEL) - ORIGIN_OVERHEAD, []
    for move in moves:
        if (left := left - len(_encode(move))) < 0:
            break
        kept.append(move)
    return [*origins, Origin(_LABEL + _encode(kept), InodeId(0), 0, 0)] if kept else list(origins)


def find_moves(block: BlockId, origins: Sequence[Origin]) -> list[Move]:
    """Return the moves into a block. A shard has a part of its stripe's source, and the moves into that part."""
    data = next((one.path[len(_LABEL) :] for one in origins if one.path.startswith(_LABEL)), None)
    try:
        moves = [] if data is None else [one for one in _decode(data) if one.size > 0]
    except UNDECODABLE:
        moves = []
    if (stripe := find_label(block, origins)) is None:
        return moves
    if (index := stripe.shards.index(block)) >= stripe.data:
        return []
    span = stripe.span(index)
    part = Move(stripe.source, span.start, span.stop, 0)
    return [part, *inherited([part], moves)]


def inherited(moves: Sequence[Move], earlier: Iterable[Move]) -> Iterator[Move]:
    """Yield the `earlier` moves into a block as far as `moves` take their bytes on. Those are sorted and disjoint."""
    for old in earlier:
        at, old_end = bisect_right(moves, old.to, key=_end), old.to + old.size
        while at < len(moves) and (move := moves[at]).start < old_end:
            first, last, shift = max(old.to, move.start), min(old_end, move.end), old.start - old.to
            yield Move(old.source, first + shift, last + shift, move.to + first - move.start)
            at += 1


def disjoint(moves: Iterable[Move]) -> dict[BlockId, list[Move]]:
    """Group moves by their source, sorted and without overlaps. Bytes that were copied twice keep one place."""
    found: dict[BlockId, list[Move]] = {}
    for move in sorted(moves, key=attrgetter("start")):
        others = found.setdefault(move.source, [])
        if (start := max(move.start, others[-1].end if others else 0)) < move.end:
            others.append(Move(move.source, start, move.end, move.to + start - move.start))
    return found
