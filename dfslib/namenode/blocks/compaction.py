"""Compaction: moves live bytes into a new block, from blocks that are less than half used and from the fragmented ends
of files (tails.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError
from dfslib.model import BLOCK_SIZE, REPLICATION_DEFAULT, BlockId, NodeId
from dfslib.namenode.blocks.moving import PIECES_MAX, Mover, UsedPiece, pieces_of
from dfslib.namenode.blocks.tails import Tails, tail_of
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.copies import wanted_copies
from dfslib.runtime.logs import event
from dfslib.transfer.block_source import read_block
from dfslib.transfer.peer_session import PeerSession

log = logging.getLogger("dfs.compaction")

_BATCH_BYTES: Final = BLOCK_SIZE // 2
"""The most live bytes in a new block, and thus in memory per round. Any sparse block has fewer."""
_GAP_BYTES: Final = 64 << 10
"""The largest gap between two pieces that is read and discarded, which costs less than a second request."""
_PASSES: Final = 8
"""The most passes over one file per round. It may have more pieces than fit in one block."""


class _Batch(NamedTuple):
    """Pieces to rewrite into one block, and the datanodes that hold their current blocks."""

    pieces: list[UsedPiece]
    nodes: dict[BlockId, tuple[NodeId, ...]]
    copies: int


class Compaction:
    def __init__(
        self,
        session: PeerSession,
        engine: MetadataEngine,
        writer: BlockWriter,
        mover: Mover,
        urls: Callable[[Sequence[NodeId]], list[str]],
    ) -> None:
        """Set up compaction. `urls` maps a list of datanodes to the URLs of those that are readable."""
        self._session = session
        self._engine = engine
        self._writer = writer
        self._mover = mover
        self._urls = urls
        self._lock = asyncio.Lock()
        """Serializes both kinds of compaction. Moving a tail leaves sparse blocks whose other pieces are about to move
        too.
        """
        self._tails = Tails()
        engine.watch(self._tails.note)

    async def run_once(self) -> None:
        """Rewrite as many sparse blocks as fit into a new one."""
        async with self._lock:
            await self._rewrite(await asyncio.to_thread(self._engine.read, self._choose_sparse))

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

    def _choose_sparse(self, txn: ReadTxn) -> _Batch:
        """Choose as many sparse blocks with the same replication factor as fit in one batch."""
        chosen: list[UsedPiece] = []
        nodes: dict[BlockId, tuple[NodeId, ...]] = {}
        copies: int | None = None
        space = _BATCH_BYTES
        for number, _ in records.scan_state(txn, keys.SPARSE):
            block = BlockId(number)
            record = records.find_block(txn, block)
            pieces = pieces_of(txn, [block])[block]
            if record is None or not pieces:
                continue
            wanted = wanted_copies(txn, block, self._writer.copies(REPLICATION_DEFAULT))
            copies = wanted if copies is None else copies
            live = sum(piece.size for piece in pieces)
            if wanted != copies or live > space or len(chosen) + len(pieces) > PIECES_MAX:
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
                wanted = self._writer.copies(records.get_attr(txn, pieces[0].ino).replication)
                space -= sum(piece.size for piece in pieces)
                if chosen and (wanted != copies or space < 0 or len(chosen) + len(pieces) > PIECES_MAX):
                    break
                chosen += pieces
                copies = wanted
            chunks.pop()
        return _Batch(chosen, {piece.block: records.used_block(txn, piece.block).nodes for piece in chosen}, copies)

    async def _rewrite(self, batch: _Batch) -> bool:
        """Move a batch into a new block. Return False if it was empty or the move failed."""
        if not batch.pieces:
            return False
        try:
            ref = await self._mover.move(batch.pieces, await self._read(batch), batch.copies)
        except DfsError as error:
            log.warning(event("compaction postponed", error=error))
            return False
        log.info(event("blocks compacted", old=len(batch.nodes), new=f"{ref.block:x}", bytes=ref.size))
        return True

    async def _read(self, batch: _Batch) -> bytes:
        found: dict[UsedPiece, bytearray] = {}
        for near in _adjacent_groups(batch.pieces):
            block, start, end = near[0].block, near[0].start, max(piece.end for piece in near)
            data = bytearray()
            async for chunk in read_block(self._session, self._urls(batch.nodes[block]), block, start, end):
                data += chunk
            found |= {piece: data[piece.start - start : piece.end - start] for piece in near}
        return b"".join(found[piece] for piece in batch.pieces)


def _adjacent_groups(pieces: Sequence[UsedPiece]) -> Iterator[list[UsedPiece]]:
    """Sort the pieces by block and offset, and group those that one request can read."""
    near: list[UsedPiece] = []
    for piece in sorted(pieces):
        if near and (piece.block != near[-1].block or piece.start - near[-1].end > _GAP_BYTES):
            yield near
            near = []
        near.append(piece)
    yield near
