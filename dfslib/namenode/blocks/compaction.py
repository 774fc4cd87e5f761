"""Compaction: moves live bytes into a new block, from blocks that are less than half used, from the fragmented ends of
files (tails.py), and from ranges that were overwritten in many places (fragments.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput
from dfslib.model import BLOCK_SIZE, REPLICATION_ALL, REPLICATION_DEFAULT, BlockId, NodeId
from dfslib.namenode.blocks import fragments
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.moving import PIECES_MAX, Mover, UsedPiece, pieces_of
from dfslib.namenode.blocks.tails import Tails, tail_of
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.runtime.logs import event
from dfslib.transfer.block_source import describe_block, read_pieces
from dfslib.tree import keys, records
from dfslib.tree.content import Range
from dfslib.tree.copies import wanted_copies
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.moves import Move, find_moves
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.compaction")

_BATCH_BYTES: Final = BLOCK_SIZE // 2
"""The most live bytes in a new block, and thus in memory per round. Any sparse block has fewer."""
_EXAMINED_BYTES: Final = 2 << 20
"""Examining a window counts as moving this many bytes, so that a round that finds nothing is bounded too."""
_PASSES: Final = 8
"""The most passes over one file per round. It may have more pieces than fit in one block."""
_TRACED_MAX: Final = 128
"""The most old blocks whose moves a new one inherits. Each costs a request."""


class _Batch(NamedTuple):
    """Pieces to rewrite into one block, and the datanodes that hold their current blocks. See `Mover.move`."""

    pieces: list[UsedPiece]
    nodes: dict[BlockId, tuple[NodeId, ...]]
    copies: int
    within: Sequence[Range] = ()


class Compaction:
    def __init__(self, context: BlockContext, writer: BlockWriter, mover: Mover) -> None:
        self._session = context.session
        self._engine = context.engine
        self._urls = context.urls
        self._wall_ns = context.clock.wall_ns
        self._writer = writer
        self._mover = mover
        self._sweeps = fragments.Sweep(fragments.AT_REST), fragments.Sweep(fragments.BUSY)
        self._lock = asyncio.Lock()
        """Serializes all kinds of compaction. Moving a tail leaves sparse blocks whose other pieces are about to move
        too.
        """
        self._tails = Tails()
        context.engine.watch(self._tails.note)

    async def run_once(self) -> None:
        """Rewrite as many sparse blocks as fit into a new one."""
        async with self._lock:
            room = self._writer.movable_bytes({}) or BLOCK_SIZE  # with none at all, the attempt logs the reason
            await self._rewrite(await asyncio.to_thread(self._engine.read, partial(self._choose_sparse, room)))

    async def merge_tails(self) -> None:
        """Merge the fragmented ends of the files written since the last call, if that is worthwhile."""
        async with self._lock:
            chunks = self._tails.take()
            for _ in range(_PASSES):
                moved: set[bytes] = set()
                while chunks:
                    batch = await asyncio.to_thread(self._engine.read, partial(self._choose_tails, chunks))
                    away = {piece.ino for piece in batch.pieces if not self._urls(batch.nodes[piece.block])}
                    pieces = [piece for piece in batch.pieces if piece.ino not in away]
                    if await self._rewrite(batch._replace(pieces=pieces)):
                        moved.update(keys.chunk(piece.ino, keys.chunk_of(piece.offset)) for piece in pieces)
                chunks = sorted(moved)

    async def defragment(self) -> None:
        """Rewrite the next fragmented ranges of files, as many as one round allows."""
        for sweep in self._sweeps:
            budget_bytes = sweep.policy.round_bytes
            while budget_bytes > 0 and self._engine.read(lambda txn: any(records.scan_fragmented(txn))):
                async with self._lock:
                    step = partial(sweep.step, now_ns=self._wall_ns())
                    if (plan := await asyncio.to_thread(self._engine.read, step)) is None:
                        break
                    if plan.finished is not None:
                        await self._engine.transact(partial(fragments.dequeue, plan))
                    elif plan.pieces and not await self._carry_out(plan):
                        sweep.postpone()
                budget_bytes -= max(_EXAMINED_BYTES, plan.size)

    async def pack(self, pieces: list[UsedPiece], copies: int) -> BlockId | None:
        """Merge pieces of small blocks into a new block, and return its id. Return None if that must wait."""
        async with self._lock:
            found = self._engine.read(lambda txn: {one.block: records.find_block(txn, one.block) for one in pieces})
            nodes = {block: record.nodes for block, record in found.items() if record is not None and record.live}
            size = sum(piece.size for piece in pieces)
            if len(nodes) < len(found) or not self._writer.can_afford_move(copies, size, set(nodes.values())):
                return None
            return await self._rewrite(_Batch(pieces, nodes, copies))

    async def _carry_out(self, plan: fragments.Plan) -> bool:
        """Rewrite a window. Return False if that failed, or must wait for datanodes or free space."""
        wanted = [self._writer.copies(attr.replication) for attr in (plan.file, *plan.clones)]
        copies = REPLICATION_ALL if REPLICATION_ALL in wanted else max(wanted)
        nodes = {piece.block: plan.blocks[piece.block].nodes for piece in plan.pieces}
        holders = set(nodes.values())
        if not (all(map(self._urls, holders)) and self._writer.can_afford_move(copies, plan.size, holders)):
            return False
        return await self._rewrite(_Batch(plan.pieces, nodes, copies, plan.within)) is not None

    def _choose_sparse(self, room: int, txn: ReadTxn) -> _Batch:
        """Choose as many sparse blocks with the same replication factor as fit in one batch.

        `room` is an estimate of the largest block that the datanodes can take. Only a batch of one uses over half.
        """
        chosen: list[UsedPiece] = []
        nodes: dict[BlockId, tuple[NodeId, ...]] = {}
        copies: int | None = None
        space = min(_BATCH_BYTES, room // 2)
        sweeps_advance, now_ns = not any(sweep.is_stalled for sweep in self._sweeps), self._wall_ns()
        for number, _ in records.scan_state(txn, keys.SPARSE):
            block = BlockId(number)
            record = records.find_block(txn, block)
            if record is None or record.live > room:
                continue
            if sweeps_advance and fragments.is_left_to_sweeps(txn, block, record, now_ns):
                continue
            if not (pieces := pieces_of(txn, [block])[block][:PIECES_MAX]):
                continue
            wanted = wanted_copies(txn, block, self._writer.copies(REPLICATION_DEFAULT))
            copies = wanted if copies is None else copies
            live = sum(piece.size for piece in pieces)
            if wanted != copies or live > (space if chosen else _BATCH_BYTES) or len(chosen) + len(pieces) > PIECES_MAX:
                if not chosen:
                    copies = None
                    continue
                break
            chosen += pieces
            nodes[block] = record.nodes
            space -= live
        return _Batch(chosen, nodes, copies or 0)

    def _choose_tails(self, chunks: list[bytes], txn: ReadTxn) -> _Batch:
        """Return the next batch of fragmented file ends to merge, and remove their chunks from the end of `chunks`.

        At least one chunk is removed. All files in a batch have the same replication factor.
        """
        chosen: list[UsedPiece] = []
        copies, space = 0, _BATCH_BYTES
        while chunks:
            if pieces := tail_of(txn, chunks[-1]):
                wanted = self._writer.copies(records.named_attr(txn, pieces[0].ino).replication)
                space -= sum(piece.size for piece in pieces)
                if chosen and (wanted != copies or space < 0 or len(chosen) + len(pieces) > PIECES_MAX):
                    break
                chosen += pieces
                copies = wanted
            chunks.pop()
        return _Batch(chosen, {piece.block: records.used_block(txn, piece.block).nodes for piece in chosen}, copies)

    async def _rewrite(self, batch: _Batch) -> BlockId | None:
        """Move a batch into a new block and return its id, or None if it was empty or the move failed."""
        if not batch.pieces:
            return None
        try:
            data, earlier = await self._read(batch), await self._earlier_moves(batch)
            ref = await self._mover.move(batch.pieces, data, batch.copies, within=batch.within, earlier=earlier)
        except DfsError as error:
            log.warning(event("compaction postponed", error=error))
            return None
        log.info(event("blocks compacted", old=len(batch.nodes), new=f"{ref.block:x}", bytes=ref.size))
        return ref.block

    async def _earlier_moves(self, batch: _Batch) -> dict[BlockId, list[Move]]:
        """Return the moves in the footers of the blocks that give most to a batch."""
        sizes = Counter[BlockId]()
        for piece in batch.pieces:
            sizes[piece.block] += piece.size
        earlier = {}
        for block, _ in sizes.most_common(_TRACED_MAX):
            try:
                found = await describe_block(self._session, self._urls(batch.nodes[block]), block)
            except InputOutput as error:  # its bytes have been read, so the move must go on
                log.info(event("cannot read a block's origins", reason=error))
                break
            earlier[block] = find_moves(block, found.origins)
        return earlier

    async def _read(self, batch: _Batch) -> bytes:
        async def urls(block: BlockId) -> list[str]:
            return self._urls(batch.nodes[block])

        wanted = [BlockRange(piece.block, piece.start, piece.end) for piece in batch.pieces]
        return b"".join(await read_pieces(self._session, urls, wanted))
