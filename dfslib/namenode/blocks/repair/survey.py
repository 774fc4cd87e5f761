"""Examines all blocks after a change that affects them all, and builds the block indexes if they are missing or stale.

Such changes are a new `DFS_REPLICATION`, a new datanode (which lacks the blocks replicated to all), and a new grouping
into failure domains. Any other change to a block's replicas queues that block for repair directly
(tree/holders.py). The indexes are stale if a release without them wrote last. A survey resumes where it stopped
after a restart.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from itertools import groupby, islice
from typing import Final

from msgspec.structs import replace

from dfslib.model import BLOCK_SIZE, InodeId, NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair import shards
from dfslib.namenode.blocks.repair.domains import Groups, by_node, group, is_crowded, only_shrinks
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.runtime.logs import event
from dfslib.tree import holders, keys, records
from dfslib.tree.copies import lacking, wanted_copies
from dfslib.tree.records import IndexRecord
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.transactions.history import History
from dfslib.tree.transactions.scan import Scan, StepLimits

log = logging.getLogger("dfs.repair")

_STEP_BLOCKS: Final = 400
_STEP: Final = StepLimits(keys=4000, time_s=0.02)
"""So many index keys, or _STEP_BLOCKS blocks, take about 10 ms, during which other writes wait. The time is limited
because one block may hold a thousand small files.
"""
_REST_S: Final = 0.01
"""The pause between steps, which leaves about half of the time to other writes."""
_RECOPIED_CHUNKS: Final = 16
"""Chunks of one file per step. A chunk has one extent unless it was written in pieces."""


class Survey:
    def __init__(self, context: BlockContext, repair: Repair) -> None:
        self._engine = context.engine
        self._replication = context.replication
        self._monotonic = context.clock.monotonic_s
        self._repair = repair

    async def run_once(self) -> None:
        """Do all pending survey work, a few milliseconds at a time."""
        index = self._engine.read(records.get_index)
        if index is None or index.run != self._engine.run:
            before = _run_before(self._engine.history, self._engine.run)
            index = await self._engine.transact(partial(_adopt, self._engine.run, before, self._replication))
        self._repair.scanner.is_indexed = index.is_kept
        while await self._engine.transact(_mark_recopied):
            self._repair.changed()
            await asyncio.sleep(0)
        groups = group(self._repair.domains())
        if self._engine.read(partial(self._is_due, groups)) and await self._engine.transact(partial(self._aim, groups)):
            await self._survey_all()

    def _is_due(self, groups: Groups, txn: ReadTxn) -> bool:
        index = records.get_index(txn)
        return index is None or index.after is not None or index.domains != groups or not self._is_aimed(txn, index)

    def _is_aimed(self, txn: ReadTxn, index: IndexRecord) -> bool:
        return (index.replication, index.nodes) == (self._replication, _nodes(txn))

    def _aim(self, groups: Groups, txn: Txn) -> bool:
        """Store the current default replication, datanodes and failure domains in the index record.

        Restart the survey if the change can affect blocks that were already checked. Return whether blocks remain to be
        surveyed.
        """
        index = records.get_index(txn)
        if index is None:
            return False
        after = index.after if self._is_aimed(txn, index) and only_shrinks(index.domains, groups) else b""
        aimed = replace(index, replication=self._replication, nodes=_nodes(txn), domains=groups, after=after)
        if aimed != index:
            records.put_index(txn, aimed)
        return after is not None

    async def _survey_all(self) -> None:
        began_s, keys_seen = self._monotonic(), 0
        while True:
            seen = await self._engine.transact(self._step)
            keys_seen += seen
            if not seen:
                break
            await asyncio.sleep(_REST_S)
        self._repair.scanner.is_indexed = True
        self._repair.changed()
        seconds = round(self._monotonic() - began_s, 1)
        log.info(event("block survey finished", keys=keys_seen, seconds=seconds))

    def _step(self, txn: Txn) -> int:
        """Survey the next keys and return how many there were. 0 means that the survey is complete."""
        index = records.get_index(txn)
        if index is None or index.after is None:
            return 0
        indexes = () if index.is_kept else (keys.HOLDINGS, keys.MISPLACED, keys.UNSETTLED)
        scan, seen = Scan((keys.BLOCKS, *indexes), self._monotonic, _STEP, after=index.after), 0
        for key, value in scan.step(txn):
            if is_block := key.startswith(keys.BLOCKS):
                _survey_block(txn, key, value, index)
            elif not _is_valid_index_key(txn, key):
                txn.delete(key)
            seen += 1
            if is_block and seen >= _STEP_BLOCKS:
                break
        records.put_index(txn, replace(index, after=scan.last_key if seen else None, is_kept=index.is_kept or not seen))
        return seen


def _run_before(history: History, run: bytes) -> bytes | None:
    """Return the id of the store's timeline before `run`, or None if there was none."""
    return next((one.id for one in reversed(history.runs) if one.id != run), None)


def _adopt(run: bytes, before: bytes | None, replication: int, txn: Txn) -> IndexRecord:
    """Take over the indexes if the previous timeline maintained them. Otherwise they are stale, so start a rebuild."""
    index = records.get_index(txn)
    if index is None or index.run not in (run, before):
        index = IndexRecord(run, is_kept=False, replication=replication, nodes=_nodes(txn))
        log.info(event("building the block index", action="repair scans all blocks until it is complete"))
    index = replace(index, run=run)
    records.put_index(txn, index)
    return index


def _nodes(txn: ReadTxn) -> tuple[NodeId, ...]:
    return tuple(node.node_id for node in records.scan_nodes(txn) if not node.drained)


def _survey_block(txn: Txn, key: bytes, value: bytes, index: IndexRecord) -> None:
    block, record = keys.block_of(key), records.decode_block(value)
    for node in record.nodes:
        holding = keys.holding(keys.node_number(node), block)
        if not index.is_kept and txn.get(holding) is None:
            txn.put(holding, b"")
    if record.wants_copies:
        wanted = wanted_copies(txn, block, index.replication)
        shard = shards.read_shard(txn, block, record)
        is_misplaced = is_crowded(record.nodes, wanted, index.domains)
        if shard is not None and wanted == 1:
            is_misplaced = shards.is_crowded(shard, by_node(index.nodes, index.domains))
        if lacking(record.nodes, wanted, index.nodes) or is_misplaced:
            holders.queue_for_repair(txn, block, record)


def _is_valid_index_key(txn: ReadTxn, key: bytes) -> bool:
    """Return whether an index key agrees with its block's record."""
    record = records.find_block(txn, keys.last_number(key))
    if record is None:
        return False
    if key.startswith(keys.MISPLACED):
        return record.wants_copies and holders.find_queue_entry(txn, keys.last_number(key), record) is None
    if key.startswith(keys.UNSETTLED):
        return record.wants_copies and key == keys.unsettled(len(record.nodes), keys.last_number(key))
    return keys.owner(key) in map(keys.node_number, record.nodes)


def _mark_recopied(txn: Txn) -> bool:
    """Queue for repair the next few blocks of a file whose replication has changed.

    Return False if there is no such file.
    """
    found = next(records.scan_state(txn, keys.RECOPIED), None)
    if found is None:
        return False
    ino, first = InodeId(found[0]), found[1]
    by_chunk = groupby(records.scan_pages(txn, ino, first * BLOCK_SIZE), lambda page: keys.chunk_of(page[0]))
    chunks = {
        index: {extent.block for _, extents in pages for extent in extents}
        for index, pages in islice(by_chunk, _RECOPIED_CHUNKS)
    }
    for block in {block for blocks in chunks.values() for block in blocks}:
        holders.queue_for_repair(txn, block, records.used_block(txn, block))
    if len(chunks) == _RECOPIED_CHUNKS:
        records.put_state(txn, keys.recopied(ino), max(chunks) + 1)
    else:
        txn.delete(keys.recopied(ino))
    return True
