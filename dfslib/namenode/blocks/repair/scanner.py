"""Scans for blocks with too few or too many replicas, and records the results in the metadata.

With the indexes (tree/holders.py), it scans only the blocks queued because their replicas or files have changed,
and the blocks of datanodes that are dead, drained, leaving or forgotten. Until the indexes are complete, it scans all
blocks after every change.

Each step blocks the event loop for a few milliseconds. Blocks with one replica left come first: a quick round searches
the blocks of the absent datanodes for them, alongside the round that examines each block in order.

Blocks that only lack a failure domain come last. They have their own index and round, which waits while many copies are
queued, so that they delay neither the search for missing replicas nor their repair.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.domains import is_crowded
from dfslib.namenode.blocks.repair.findings import Finding, SurplusQueue, settle
from dfslib.namenode.blocks.repair.planner import (
    BlockState,
    Copy,
    Member,
    Plan,
    gone,
    has_safe_copies,
    is_short,
    make_plan,
)
from dfslib.namenode.blocks.repair.rounds import Round, Tally
from dfslib.namenode.blocks.repair.shards import read_shard
from dfslib.runtime.logs import event
from dfslib.tree import holders, keys, records
from dfslib.tree.copies import lacking, wanted_copies
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn

log = logging.getLogger("dfs.repair")

WAITING_MAX: Final = 5000
"""Scanning pauses while this many blocks have copies queued or running."""
_SPREADING_MAX: Final = 256
"""Misplaced blocks are examined only while fewer copies are queued. Repair may have to wait behind this many."""
_STEP_BLOCKS: Final = 32
"""Blocks examined per event loop step. Placing one takes 2 µs per datanode."""
_SCAN_S: Final = 1.0
"""How long a scan runs before the states of the datanodes are refreshed."""
_FINDINGS_MAX: Final = 500
"""Findings per transaction: a few milliseconds of the writer's time."""


class ClusterView(NamedTuple):
    """A snapshot of the datanodes: those that are not dead (`members`), all `known` ones, and those `alive`."""

    members: Mapping[NodeId, Member]
    known: Collection[NodeId]
    alive: frozenset[NodeId]
    moving: Mapping[BlockId, NodeId]
    """The blocks that rebalancing is moving, and their sources."""


class _Seen(NamedTuple):
    record: BlockRecord
    mark: bytes | None
    state: BlockState


class Scanner:
    def __init__(self, context: BlockContext) -> None:
        self._context = context
        self._engine = context.engine
        self._monotonic = context.clock.monotonic_s
        self.is_indexed = False
        """Whether the block indexes are complete. The survey sets it."""
        self.surplus: Final = SurplusQueue(self._monotonic)
        self._marked, self._held, self._urgent, self._all = (Round(self._monotonic) for _ in range(4))
        """The rounds over the repair queue, over the blocks of datanodes whose replicas no longer count, over the same
        blocks for those with one replica left, and over all blocks.
        """
        self._misplaced = Round(self._monotonic)
        self._away: set[int] = set()
        """The index numbers of the datanodes whose blocks are being scanned."""
        self._whole: set[int] = set()
        """Datanodes whose replicas no longer count, but whose blocks all had enough others. They need no rescan: any
        change queues a block, causes a scan of another datanode's blocks, or changes the set of suspect datanodes.
        """
        self._may_be_whole: set[int] = set()
        """The running round's candidates for `_whole`. Cleared if the set of suspect datanodes changes."""
        self._suspect: set[NodeId] = set()
        self._findings: list[Finding] = []

    def changed(self) -> None:
        """Schedule new rounds, after an event that may have left blocks short or made their repair possible."""
        for one in (self._marked, self._held, self._all, self._misplaced):
            one.is_stale = True

    @property
    def is_under_way(self) -> bool:
        """Whether the effects of the latest change are still being examined."""
        return any(one.is_stale or one.is_under_way for one in self._rounds)

    @property
    def _rounds(self) -> tuple[Round, ...]:
        return (self._marked, self._held) if self.is_indexed else (self._all,)

    @property
    def tallies(self) -> list[Tally]:
        """The results of the last rounds, or of the running ones if they have already found more."""
        return [max(one.tally, one.found, key=lambda tally: tally.short) for one in self._rounds]

    @property
    def misplaced(self) -> int:
        """The number of blocks that were in too few failure domains when they were last examined."""
        one = self._misplaced if self.is_indexed else self._all
        return max(one.tally.misplaced, one.found.misplaced)

    async def scan(self, view: ClusterView, queued: set[BlockId], order: Callable[[list[Copy], bool], None]) -> None:
        """Continue scanning for about a second, or until enough copies are queued.

        `queued` are the blocks with copies queued or running. `order` is called with new copies and whether they are
        urgent.
        """
        self._begin(view.members, len(queued))
        until_s = self._monotonic() + _SCAN_S
        while rounds := self._active_rounds(len(queued)):
            for one in rounds:
                seen = self._engine.read(partial(self._read, one, view))
                plan = make_plan([each.state for each in seen], view.members)
                one.found.add(plan)
                own = (
                    copy for copy in plan.copies if one is self._all or copy.only_spreads == (one is self._misplaced)
                )
                if new := [copy for copy in own if copy.block not in queued]:
                    queued.update(copy.block for copy in new)
                    order(new, one is self._urgent)
                if one is not self._urgent:
                    self._findings += self._find_updates(seen, plan, view, were_misplaced=one is self._misplaced)
                rest_s = one.scan.rest_s()
                if one.scan.is_finished:
                    self._end(one)
                if len(self._findings) >= _FINDINGS_MAX:
                    await self._settle(view)
                await asyncio.sleep(rest_s)
            if self._monotonic() >= until_s:
                break
        await self._settle(view)

    def plan(self, blocks: Iterable[BlockId], view: ClusterView) -> list[Copy]:
        """Return the copies needed to repair `blocks`."""

        seen = self._engine.read(partial(self._read_blocks, blocks, view))
        return make_plan([each.state for each in seen], view.members).copies

    def drop_surplus(self, blocks: Iterable[BlockId], view: ClusterView) -> None:
        """Have the surplus replicas of a few blocks dropped without waiting for a round to reach them."""
        seen = self._engine.read(partial(self._read_blocks, blocks, view))
        for finding in self._find_updates(seen, make_plan([each.state for each in seen], view.members), view):
            if finding.dropped:
                self.surplus.add(finding)

    def _read_blocks(self, blocks: Iterable[BlockId], view: ClusterView, txn: ReadTxn) -> list[_Seen]:
        found = [(block, records.find_block(txn, block)) for block in blocks]
        return [
            _Seen(record, holders.find_queue_entry(txn, block, record), self._state(txn, block, record, view))
            for block, record in found
            if record and record.wants_copies
        ]

    def _begin(self, members: Mapping[NodeId, Member], queued: int) -> None:
        if not self.is_indexed:
            if self._all.is_due():
                self._all.begin([keys.BLOCKS])
            return
        self._all.is_under_way = False
        if queued < WAITING_MAX and self._marked.is_due():
            self._marked.begin([keys.UNSETTLED])
        if self._misplaced.is_due():
            self._misplaced.begin([keys.MISPLACED])
        counting = {keys.node_number(node) for node, member in members.items() if member.counts}
        suspect = {node for node, member in members.items() if member.counts and not member.readable}
        if suspect != self._suspect:
            self._suspect, self._whole, self._may_be_whole = suspect, set(), set()
        for numbers in (self._away, self._whole, self._may_be_whole):
            numbers.difference_update(counting)
        for one in (self._held, self._urgent):
            one.scan.exclude({keys.holdings(number) for number in counting})
        if self._held.is_due():
            self._away = self._engine.read(lambda txn: set(holders.scan_numbers(txn))) - counting - self._whole
            self._may_be_whole = set(self._away)
            for one in (self._held, self._urgent):
                one.begin(map(keys.holdings, sorted(self._away)))

    def _active_rounds(self, queued: int) -> list[Round]:
        if queued >= WAITING_MAX and self._marked.is_under_way:
            self._end(self._marked)  # repaired blocks leave the index, so the next round gets further
            self._marked.is_stale = True
        under_way = [one for one in (self._urgent, self._marked, self._held, self._all) if one.is_under_way]
        if queued >= WAITING_MAX:
            return [one for one in under_way if one is self._urgent and queued < 2 * WAITING_MAX]
        return [*under_way, self._misplaced] if self._misplaced.is_under_way and queued < _SPREADING_MAX else under_way

    def _end(self, one: Round) -> None:
        one.end()
        if one is self._urgent or one is self._misplaced:
            return
        if one is self._held and not one.tally.held_back:
            self._whole |= self._may_be_whole
        for block in one.tally.examples:
            log.error(event("block has no replica on a reachable datanode", block=format_block(block)))
        if one.tally.copies:
            log.info(event("repair planned", short=one.tally.short, copies=one.tally.copies))

    def _read(self, one: Round, view: ClusterView, txn: ReadTxn) -> list[_Seen]:
        """Read a round's next few blocks, skipping those that no file uses."""
        seen: list[_Seen] = []
        for key, _ in one.scan.step(txn):
            block = keys.last_number(key)
            record = records.find_block(txn, block)
            if record is not None and record.wants_copies:
                mark = holders.find_queue_entry(txn, block, record)
                if one is self._urgent:
                    skipped = len(view.alive.intersection(record.nodes)) > 1
                elif one is self._held and mark is not None:
                    # The round over the repair queue counts it, but may have last run before it was queued.
                    skipped = self._marked.is_stale = True
                else:
                    skipped = one is self._held and self._was_visited(record, keys.owner(key))
                if not skipped:
                    seen.append(_Seen(record, mark, self._state(txn, block, record, view)))
            if len(seen) >= _STEP_BLOCKS:
                break
        return seen

    def _was_visited(self, record: BlockRecord, number: int) -> bool:
        """Return whether this round has already counted the block under another datanode."""
        return any(other < number and other in self._away for other in map(keys.node_number, record.nodes))

    def _state(self, txn: ReadTxn, block: BlockId, record: BlockRecord, view: ClusterView) -> BlockState:
        wanted, shard = wanted_copies(txn, block, self._context.replication), read_shard(txn, block, record)
        source, required = view.moving.get(block), self._context.required(wanted)
        return BlockState(block, record.size, record.nodes, wanted, record.crc32c, source, shard, required)

    def _find_updates(
        self, seen: Sequence[_Seen], plan: Plan, view: ClusterView, *, were_misplaced: bool = False
    ) -> list[Finding]:
        index = self._engine.read(records.get_index) if self.is_indexed else None
        surplus: dict[BlockId, set[NodeId]] = {}
        for drop in plan.drops if not self._context.deletions.held else []:
            surplus.setdefault(drop.block, set()).add(drop.node)
        found = []
        for record, mark, state in seen:
            if is_short(state, view.members):
                continue
            dropped = surplus.get(state.block, set())
            removed = dropped.union(gone(state, view.members, view.known))
            nodes = tuple(node for node in record.nodes if node not in removed)
            # A block that holds up a drain stays queued, because the round over that datanode's blocks skipped it.
            is_safe = has_safe_copies(state, view.members)
            is_settled = is_misplaced = False
            if is_safe and index is not None and (missing := lacking(nodes, state.wanted, index.nodes)) <= 0:
                # The survey examines it again only when the domains differ from the index's, so both views count.
                lacks_domain = state.block in plan.misplaced or is_crowded(nodes, state.wanted, index.domains)
                is_settled, is_misplaced = not lacks_domain and not missing, lacks_domain and not dropped
            if removed or (is_settled and were_misplaced) or ((is_settled or is_misplaced) and mark is not None):
                finding = Finding(state.block, record, mark, state.wanted, nodes, tuple(dropped), is_settled)
                found.append(finding._replace(members=view.members, is_misplaced=is_misplaced))
        return found

    async def _settle(self, view: ClusterView) -> None:
        findings = [one for one in self._findings if not one.dropped]
        for one in self._findings:
            if one.dropped:
                self.surplus.add(one)
        self._findings.clear()
        if findings:
            for drop in await self._engine.transact(partial(settle, findings, view.alive)):
                self._context.orders.delete([drop.block], [drop.node])
            self._misplaced.is_stale |= any(one.is_misplaced for one in findings)
