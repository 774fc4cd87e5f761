"""Looks at the blocks whose copies may be too few or too many, and makes the metadata say what is found.

With the indexes (namespace/holders.py) those are the blocks that are marked, since their copies or files have changed,
and what datanodes hold that do not count, as they are dead, drained, leaving or forgotten. Until the indexes are
complete, all blocks are looked at, as often as anything changes.

The event loop waits for a few milliseconds at a time. A block of which one copy is left goes first: all that is on a
datanode that does not count is read quickly for those, beside the round that looks at each block in their order.

Blocks that only lack a failure domain come last. They have their own index and round, which waits while many copies are
queued, so that they delay neither the search for missing replicas nor their repair.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import holders, keys, records
from dfslib.namenode.namespace.copies import lacking
from dfslib.namenode.namespace.records import BlockRecord
from dfslib.namenode.repair.domains import is_crowded
from dfslib.namenode.repair.planner import (
    BlockState,
    Copy,
    Drop,
    Member,
    Plan,
    gone,
    has_safe_copy,
    is_short,
    keeps_domains,
    make_plan,
)
from dfslib.namenode.repair.rounds import Round, Tally
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.repair")

WAITING_MAX: Final = 5000
"""Blocks whose copies are ordered or wait for that: it is not looked for more before datanodes have made some."""
_SPREADING_MAX: Final = 256
"""Misplaced blocks are only examined while fewer copies are queued. Repair may have to wait behind so many."""
_STEP_S: Final = 0.003
_STEP_BLOCKS: Final = 32
"""Looked at in one step of the event loop: finding a place for one takes 2 µs for each datanode."""
_STEP_KEYS: Final = 2000
_REST: Final = 2
"""Times the time that a step took, between two of them."""
_LOOK_S: Final = 1.0
"""Until it is seen again who is there."""
_FINDINGS_MAX: Final = 500
"""In one transaction: some milliseconds of the writer's time."""


class Present(NamedTuple):
    """Who is there now: datanodes that are not dead, all that are known, and those that reads may go to."""

    members: Mapping[NodeId, Member]
    known: Collection[NodeId]
    alive: frozenset[NodeId]
    moving: Mapping[BlockId, NodeId]
    """The blocks that rebalancing is moving, and their sources."""


class Finding(NamedTuple):
    """A block lacks no copies, its record and mark being these: `nodes` are the holders that it keeps, and `dropped`
    those that are there and too many. `is_settled`: then it has exactly what its files ask for, `wanted` copies.
    `shown`: who has proved that he has it; None where nobody was asked."""

    block: BlockId
    record: BlockRecord
    mark: bytes | None
    wanted: int
    nodes: tuple[NodeId, ...]
    dropped: tuple[NodeId, ...]
    is_settled: bool
    shown: frozenset[NodeId] | None = None
    members: Mapping[NodeId, Member] | None = None
    """The datanodes when the block was examined, for their failure domains."""
    is_misplaced: bool = False
    """All that the block lacks is a failure domain."""


class _Seen(NamedTuple):
    record: BlockRecord
    mark: bytes | None
    state: BlockState


class Looking:
    def __init__(
        self,
        engine: MetadataEngine,
        wanted: Callable[[ReadTxn, BlockId], int],
        monotonic: Callable[[], float],
        is_held: Callable[[], bool],
        is_indexed: Callable[[], bool],
        prove: Callable[[Finding], None],
    ) -> None:
        """As `Repair` has them."""
        self._engine = engine
        self._wanted = wanted
        self._monotonic = monotonic
        self._is_held = is_held
        self._is_indexed = is_indexed
        self._prove = prove
        self._marked, self._held, self._urgent, self._all = Round(), Round(), Round(), Round()
        """Of blocks that are marked, of what datanodes hold that do not count, of that for what has one copy left, and
        of all blocks."""
        self._misplaced = Round()
        self._away: set[int] = set()
        """The datanodes whose blocks are gone through, by their numbers in the index."""
        self._whole: set[int] = set()
        """Those that do not count, and of whose blocks none lacked copies: only what marks a block, has another
        datanode's blocks gone through, or changes who is suspect, changes that."""
        self._may_be_whole: set[int] = set()
        """Those of the round that is under way, unless others are suspect than when it began."""
        self._suspect: set[NodeId] = set()
        self._findings: list[Finding] = []

    def changed(self) -> None:
        """Something happened after which blocks may lack copies, or may be given some."""
        for one in (self._marked, self._held, self._all, self._misplaced):
            one.is_stale = True

    @property
    def is_under_way(self) -> bool:
        """What changed last is not known yet in all that follows from it."""
        return any(one.is_stale or one.is_under_way for one in self._rounds)

    @property
    def _rounds(self) -> tuple[Round, ...]:
        return (self._marked, self._held) if self._is_indexed() else (self._all,)

    @property
    def tallies(self) -> list[Tally]:
        """Of the last rounds, or of those that are under way where they have found more already."""
        return [max(one.tally, one.found, key=lambda tally: tally.short) for one in self._rounds]

    @property
    def misplaced(self) -> int:
        """The number of blocks that were in too few failure domains when they were last examined."""
        one = self._misplaced if self._is_indexed() else self._all
        return max(one.tally.misplaced, one.found.misplaced)

    async def look(
        self,
        present: Present,
        queued: set[BlockId],
        order: Callable[[list[Copy], bool], None],
        delete: Callable[[Drop], None],
    ) -> None:
        """Go on for a while, or until there is enough to do.

        `queued`: blocks whose copies are ordered, or wait. `order` is given the copies that others lack, and whether
        these go first. `delete` is given each copy that was struck as one too many.
        """
        self._begin(present.members, len(queued))
        until_s = self._monotonic() + _LOOK_S
        while rounds := self._to_go_on(len(queued)):
            for one in rounds:
                began_s = self._monotonic()
                seen = self._engine.read(partial(self._read, one, present))
                plan = make_plan([each.state for each in seen], present.members)
                one.found.add(plan)
                own = (
                    copy for copy in plan.copies if one is self._all or copy.only_spreads == (one is self._misplaced)
                )
                if new := [copy for copy in own if copy.block not in queued]:
                    queued.update(copy.block for copy in new)
                    order(new, one is self._urgent)
                if one is not self._urgent:
                    self._findings += self._found(seen, plan, present, were_misplaced=one is self._misplaced)
                took_s = self._monotonic() - began_s
                one.spent(took_s)
                if one.is_through:
                    self._end(one)
                if len(self._findings) >= _FINDINGS_MAX:
                    await self._settle(present, delete)
                await asyncio.sleep(_REST * took_s)
            if self._monotonic() >= until_s:
                break
        await self._settle(present, delete)

    def plan(self, blocks: Iterable[BlockId], present: Present) -> list[Copy]:
        """The copies that these blocks lack."""

        seen = self._engine.read(partial(self._read_blocks, blocks, present))
        return make_plan([each.state for each in seen], present.members).copies

    def drop_surplus(self, blocks: Iterable[BlockId], present: Present) -> None:
        """Have the surplus replicas of a few blocks dropped without waiting for a round to reach them."""
        seen = self._engine.read(partial(self._read_blocks, blocks, present))
        for finding in self._found(seen, make_plan([each.state for each in seen], present.members), present):
            if finding.dropped:
                self._prove(finding)

    def _read_blocks(self, blocks: Iterable[BlockId], present: Present, txn: ReadTxn) -> list[_Seen]:
        found = [(block, records.find_block(txn, block)) for block in blocks]
        return [
            _Seen(record, holders.find_mark(txn, block, record), self._state(txn, block, record, present))
            for block, record in found
            if record and record.wants_copies
        ]

    def _begin(self, members: Mapping[NodeId, Member], queued: int) -> None:
        now = self._monotonic()
        if not self._is_indexed():
            if self._all.is_due(now):
                self._all.begin([keys.BLOCKS], now)
            return
        self._all.is_under_way = False
        if queued < WAITING_MAX and self._marked.is_due(now):
            self._marked.begin([keys.UNSETTLED], now)
        if self._misplaced.is_due(now):
            self._misplaced.begin([keys.MISPLACED], now)
        counting = {keys.node_number(node) for node, member in members.items() if member.counts}
        suspect = {node for node, member in members.items() if member.counts and not member.readable}
        if suspect != self._suspect:
            self._suspect, self._whole, self._may_be_whole = suspect, set(), set()
        for numbers in (self._away, self._whole, self._may_be_whole):
            numbers.difference_update(counting)
        for one in (self._held, self._urgent):
            one.leave_out(map(keys.holdings, counting))
        if self._held.is_due(now):
            self._away = self._engine.read(lambda txn: set(holders.scan_numbers(txn))) - counting - self._whole
            self._may_be_whole = set(self._away)
            for one in (self._held, self._urgent):
                one.begin(map(keys.holdings, sorted(self._away)), now)

    def _to_go_on(self, queued: int) -> list[Round]:
        if queued >= WAITING_MAX and self._marked.is_under_way:
            self._end(self._marked)  # what is repaired by then is settled, and so the next one gets further
            self._marked.is_stale = True
        under_way = [one for one in (self._urgent, self._marked, self._held, self._all) if one.is_under_way]
        if queued >= WAITING_MAX:
            return [one for one in under_way if one is self._urgent and queued < 2 * WAITING_MAX]
        return [*under_way, self._misplaced] if self._misplaced.is_under_way and queued < _SPREADING_MAX else under_way

    def _end(self, one: Round) -> None:
        one.end(self._monotonic())
        if one is self._urgent or one is self._misplaced:
            return
        if one is self._held and not one.tally.held_back:
            self._whole |= self._may_be_whole
        for block in one.tally.examples:
            log.error(event("block has no copy on any datanode that is there", block=format_block(block)))
        if one.tally.copies:
            log.info(event("repair planned", short=one.tally.short, copies=one.tally.copies))

    def _read(self, one: Round, present: Present, txn: ReadTxn) -> list[_Seen]:
        """The next blocks of a round that have a file."""
        until_s = self._monotonic() + _STEP_S
        seen: list[_Seen] = []
        for key, _ in islice(one.keys(txn), _STEP_KEYS):
            block = keys.last_number(key)
            record = records.find_block(txn, block)
            if record is not None and record.wants_copies:
                mark = holders.find_mark(txn, block, record)
                if one is self._urgent:
                    skipped = len(present.alive.intersection(record.nodes)) > 1
                elif one is self._held and mark is not None:
                    # It counts in a round of those that are marked, and the last one may be older than the mark.
                    skipped = self._marked.is_stale = True
                else:
                    skipped = one is self._held and self._is_elsewhere(record, keys.owner(key))
                if not skipped:
                    seen.append(_Seen(record, mark, self._state(txn, block, record, present)))
            if len(seen) >= _STEP_BLOCKS or self._monotonic() >= until_s:
                break
        return seen

    def _is_elsewhere(self, record: BlockRecord, number: int) -> bool:
        """Whether the round has met the block before, on another datanode: each counts once."""
        return any(other < number and other in self._away for other in map(keys.node_number, record.nodes))

    def _state(self, txn: ReadTxn, block: BlockId, record: BlockRecord, present: Present) -> BlockState:
        wanted = self._wanted(txn, block)
        return BlockState(block, record.size, record.nodes, wanted, record.crc32c, present.moving.get(block))

    def _found(
        self, seen: Sequence[_Seen], plan: Plan, present: Present, *, were_misplaced: bool = False
    ) -> list[Finding]:
        index = self._engine.read(records.get_index) if self._is_indexed() else None
        surplus: dict[BlockId, set[NodeId]] = {}
        for drop in plan.drops if not self._is_held() else []:
            surplus.setdefault(drop.block, set()).add(drop.node)
        found = []
        for record, mark, state in seen:
            if is_short(state, present.members):
                continue
            dropped = surplus.get(state.block, set())
            given_up = dropped.union(gone(state, present.members, present.known))
            nodes = tuple(node for node in record.nodes if node not in given_up)
            # One that holds a datanode back keeps its mark: the round of that datanode's blocks has passed it over.
            is_safe = has_safe_copy(state, present.members)
            is_settled = is_misplaced = False
            if is_safe and index is not None and (missing := lacking(nodes, state.wanted, index.nodes)) <= 0:
                # The survey examines it again only when the domains differ from the index's, so both views count.
                lacks_domain = state.block in plan.misplaced or is_crowded(nodes, state.wanted, index.domains)
                is_settled, is_misplaced = not lacks_domain and not missing, lacks_domain and not dropped
            if given_up or (is_settled and were_misplaced) or ((is_settled or is_misplaced) and mark is not None):
                finding = Finding(state.block, record, mark, state.wanted, nodes, tuple(dropped), is_settled)
                found.append(finding._replace(members=present.members, is_misplaced=is_misplaced))
        return found

    async def _settle(self, present: Present, delete: Callable[[Drop], None]) -> None:
        findings = [one for one in self._findings if not one.dropped]
        for one in self._findings:
            if one.dropped:
                self._prove(one)
        self._findings.clear()
        if findings:
            for drop in await self._engine.transact(partial(settle, findings, present.alive)):
                delete(drop)
            self._misplaced.is_stale |= any(one.is_misplaced for one in findings)


def settle(findings: Sequence[Finding], alive: frozenset[NodeId], txn: Txn) -> list[Drop]:
    """Strike the holders that blocks do without, and have those rest that need nothing more. What has changed since it
    was looked at stays as it is: it is marked, or is found by the next round."""
    drops: list[Drop] = []
    for finding in findings:
        block, record = finding.block, finding.record
        if records.find_block(txn, block) != record or holders.find_mark(txn, block, record) != finding.mark:
            continue
        if finding.nodes != record.nodes:
            there = alive if finding.shown is None else alive & finding.shown
            if len(there.intersection(finding.nodes)) < max(1, finding.wanted) or _loses_domain(finding, there):
                continue
            record = replace(record, nodes=finding.nodes)
            holders.put_block(txn, block, record)
            drops += [Drop(block, node) for node in finding.dropped]
        if finding.is_settled:
            holders.settled(txn, block, record)
        elif finding.is_misplaced:
            holders.set_misplaced(txn, block, record)
    return drops


def _loses_domain(finding: Finding, there: Collection[NodeId]) -> bool:
    """Return whether the drops would cost a failure domain, given that only the replicas on `there` are certain."""
    members = finding.members or {}

    def domains(nodes: Iterable[NodeId]) -> list[str]:
        return [members[node].domain for node in nodes if node in there and node in members and members[node].counts]

    return not keeps_domains(domains(finding.record.nodes), domains(finding.nodes), finding.wanted)
