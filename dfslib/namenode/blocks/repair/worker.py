"""Carries out repair: orders datanodes to copy blocks, and records their results.

Blocks are rescanned (scanner.py) every minute and after each change, as when a datanode joins, leaves or reports
damage. The number of running copies is bounded, and those that time out are retried.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence, Sized
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.repair.moves import Moves
from dfslib.namenode.blocks.repair.planner import BlockState, Copy, Member, make_plan
from dfslib.namenode.blocks.repair.scanner import ClusterView, Scanner
from dfslib.namenode.cluster.membership.registry import NodeState
from dfslib.runtime.logs import event
from dfslib.tree import holders, records, stripes
from dfslib.tree.transactions.engine import Txn
from dfslib.wire.messages import CopyOrder
from dfslib.wire.stripes import LocatedStripe

log = logging.getLogger("dfs.repair")

_RUNNING_BYTES: Final = 256 << 20
_RUNNING_BLOCKS: Final = 256
"""The limits on running copies per datanode: enough to keep it busy between heartbeats, and few enough to replan."""
_GIVE_UP_S: Final = 600.0
"""A copy without a result for this long is ordered again. This allows for a full block at 100 KB/s."""
_LATE_S: Final = 10.0
"""If an fsync waits for a copy, another datanode is ordered to make it after this long."""


class Progress(NamedTuple):
    """Repair's counters for the status. `short`: blocks that were under-replicated at the last scan. `misplaced`:
    blocks with enough replicas in too few failure domains.
    """

    short: int
    lost: int
    waiting: int
    running: int
    done: int
    misplaced: int = 0


class _Running(NamedTuple):
    """A copy order that was sent to a datanode, with its time and size in bytes."""

    since_s: float
    size: int
    only_spreads: bool


class Repair:
    def __init__(self, context: BlockContext) -> None:
        self._context = context
        self._engine = context.engine
        self._registry = context.registry
        self._orders = context.orders
        self._monotonic = context.clock.monotonic_s
        self.scanner: Final = Scanner(context)
        self._waiting: dict[NodeId, deque[Copy]] = {}
        self._running: dict[NodeId, dict[BlockId, _Running]] = {}
        self._to_replan: set[BlockId] = set()
        """Blocks whose queued or running copies failed or were withdrawn, and must be planned again."""
        self._members: dict[NodeId, tuple[NodeState, bool, str]] = {}
        self._has_ordered = False
        """Whether copies were ordered since the last check for remaining work."""
        self._is_repairing = False
        """Whether copies of under-replicated blocks were ordered since the last check for remaining work."""
        self._done = 0
        self.moves: Final = Moves()

    @property
    def progress(self) -> Progress:
        tallies = self.scanner.tallies
        short, lost = sum(tally.short for tally in tallies), sum(tally.lost for tally in tallies)
        misplaced = self.scanner.misplaced
        return Progress(short, lost, _count(self._waiting), _count(self._running), self._done, misplaced)

    @property
    def is_repairing(self) -> bool:
        """Whether missing replicas are being copied, or the last change has not been examined yet. Copies that only add
        a failure domain do not count: they can take days, and a rolling update need not wait for them."""
        return self.scanner.is_under_way or self._is_repairing

    def held_back(self, node: NodeId) -> int | None:
        """Return how many of a datanode's blocks lack replicas elsewhere, or None during a scan."""
        if self.scanner.is_under_way:
            return None
        return sum(tally.held_back[node] for tally in self.scanner.tallies)

    def obstacle(self) -> str:
        """Return why blocks may not be rebalanced or encoded now, or an empty string."""
        if self._context.deletions.held:
            return "deletions are suspended after a restore; dfs release resumes them"
        return "" if self.scanner.is_indexed else "the block index is being built"

    def is_busy(self, node: NodeId) -> bool:
        """Return whether a datanode has running copies whose results are awaited."""
        return bool(self._running.get(node)) or self.moves.is_copying_to(node)

    def changed(self) -> None:
        """Schedule a scan, after an event that may have left blocks under-replicated."""
        self.scanner.changed()

    def joined(self, node: NodeId) -> None:
        """Replan the copies of a datanode that has rejoined. It may have missed a response, so its orders are unknown.
        Repeating an order is harmless.
        """
        self._to_replan.update(self._running.pop(node, {}))
        self.moves.ended(node, list(self.moves.copying))

    def members(self) -> Mapping[NodeId, Member]:
        """Return the datanodes that are not dead."""
        return self._view(self._monotonic()).members

    def domains(self) -> dict[NodeId, str]:
        """Return the failure domain of each datanode that is neither dead nor drained."""
        now = self._monotonic()
        nodes = [node for node in self._registry.all() if not (node.drained or node.dead)]
        return {node.id: node.domain for node in nodes if self._registry.state(node, now) is not NodeState.DEAD}

    def drop_surplus(self, blocks: Iterable[BlockId]) -> None:
        """Have the surplus replicas of a few blocks verified and dropped now."""
        self.scanner.drop_surplus(blocks, self._view(self._monotonic()))

    def copy_urgently(self, blocks: Mapping[BlockId, int], without: Collection[NodeId]) -> None:
        """Urgently copy each of `blocks` up to its given number of replicas, for an fsync that is waiting.

        Replicas on the datanodes in `without`, which are not syncing, do not count. Any surplus is dropped after they
        recover.
        """
        now = self._monotonic()
        avoided = set(without)
        ordered = self._put_first(blocks, avoided)
        for node, running in self._running.items():
            for block in running.keys() & blocks.keys():
                if now - running[block].since_s < _LATE_S:
                    ordered.add(block)
                else:
                    avoided.add(node)
        members = {node: member for node, member in self._view(now).members.items() if node not in avoided}
        found = self._engine.read(lambda txn: [(block, records.find_block(txn, block)) for block in blocks])
        states = [
            BlockState(block, record.size, record.nodes, blocks[block], record.crc32c)
            for block, record in found
            if record
        ]
        self._order([copy for copy in make_plan(states, members).copies if copy.block not in ordered], first=True)
        self._dispatch(now)

    def _put_first(self, blocks: Collection[BlockId], without: Collection[NodeId]) -> set[BlockId]:
        """Move the queued copies of `blocks` to the front, except those to `without`. Return the blocks moved."""
        found: set[BlockId] = set()
        for target, waiting in self._waiting.items():
            if target not in without and (urgent := [copy for copy in waiting if copy.block in blocks]):
                found.update(copy.block for copy in urgent)
                self._waiting[target] = deque([*urgent, *(copy for copy in waiting if copy.block not in blocks)])
        return found

    async def run_once(self) -> None:
        """Refresh the datanodes' states, scan for missing replicas, and send as many orders as the limits allow."""
        now = self._monotonic()
        members = {
            node.id: (self._registry.state(node, now), self._registry.is_writable(node, now), node.domain)
            for node in self._registry.all()
        }
        if members != self._members:
            self._members = members
            self.changed()
            self._withdraw_orders(node for node, (state, *_) in members.items() if state is not NodeState.ALIVE)
        for running in self._running.values():
            for block in [block for block, order in running.items() if now - order.since_s > _GIVE_UP_S]:
                del running[block]
                self._to_replan.add(block)
        view = self._view(now)
        if self._to_replan:
            again, self._to_replan = self._to_replan, set()
            self._order(self.scanner.plan(again, view))
        queued = {copy.block for waiting in self._waiting.values() for copy in waiting}
        queued.update(block for running in self._running.values() for block in running)
        if (self._has_ordered and not queued) or (self._is_repairing and self._only_spreads()):
            self._has_ordered, self._is_repairing = bool(queued), False
            self.changed()  # scan again for anything left
        try:
            await self.scanner.scan(view, queued, self._order_and_dispatch)
        finally:
            for node in self._registry.all():
                # dead or unknown during the scan, which may have undone its block report
                if node.id not in view.members:
                    self._registry.schedule_report(node.id)
        self._dispatch(self._monotonic())

    def _only_spreads(self) -> bool:
        """Return whether every waiting or running copy only adds a failure domain to a block with enough replicas."""
        are_waiting = (copy.only_spreads for waiting in self._waiting.values() for copy in waiting)
        are_running = (order.only_spreads for running in self._running.values() for order in running.values())
        return all(are_waiting) and all(are_running)

    async def outcome(self, node: NodeId, copied: Sequence[int], failed: Sequence[int], bad: Sequence[int]) -> None:
        """Record the copies that a datanode finished or failed, and the replicas that it found damaged. Idempotent."""
        if not (copied or failed or bad):
            return
        unused = await self._engine.transact(lambda txn: _record_outcome(txn, node, copied, bad))
        self._orders.delete(unused, [node])
        self.moves.ended(node, (*copied, *failed))
        done = set(copied)
        for block in (*copied, *failed):
            if self._running.get(node, {}).pop(BlockId(block), None) is not None and block in done:
                self._done += 1
        self._to_replan.update(map(BlockId, failed))
        for block in bad:
            log.warning(event("damaged replica", node=node, block=format_block(BlockId(block))))
        # A copy ordered before a drain may finish after the round that counted the datanode's blocks.
        is_drained = (datanode := self._registry.get(node)) is not None and datanode.drained
        if failed or bad or is_drained:
            self.changed()
        self._dispatch(self._monotonic())

    async def lacks(self, node: NodeId, block: BlockId) -> None:
        """Record that a datanode has no good replica of a block."""
        await self.outcome(node, (), (), (block,))

    def _view(self, now: float) -> ClusterView:
        readable = {node.id for node in self._registry.readable(now)}
        members = {}
        for node in self._registry.all():
            state = self._registry.state(node, now)
            if state is not NodeState.DEAD:
                members[node.id] = Member(
                    node.id,
                    node.domain,
                    node.free,
                    readable=node.id in readable,
                    writable=self._registry.is_writable(node, now),
                    counts=not node.drained and not node.leaving,
                    used=node.used,
                    filesystem=node.filesystem,
                )
        known = frozenset(node.id for node in self._registry.all())
        return ClusterView(members, known, frozenset(node.id for node in self._registry.alive(now)), self.moves.sources)

    def _order(self, copies: Sequence[Copy], *, first: bool = False) -> None:
        """Queue copies for their target datanodes, at the front if `first` is set."""
        for copy in copies:
            waiting = self._waiting.setdefault(copy.target, deque())
            if first:
                waiting.appendleft(copy)
            else:
                waiting.append(copy)
        self._has_ordered |= bool(copies)
        self._is_repairing |= not all(copy.only_spreads for copy in copies)

    def _order_and_dispatch(self, copies: Sequence[Copy], first: bool) -> None:
        self._order(copies, first=first)
        self._dispatch(self._monotonic())

    def _dispatch(self, now: float) -> None:
        """Send queued orders to each datanode, up to its limits on running copies."""
        for target, waiting in list(self._waiting.items()):
            running = self._running.setdefault(target, {})
            size = sum(order.size for order in running.values())
            while waiting and len(running) < _RUNNING_BLOCKS and (not running or size < _RUNNING_BYTES):
                copy = waiting.popleft()
                if copy.block in running:
                    continue
                urls = [source.url for id in copy.sources if (source := self._registry.get(id))]
                stripe = None if copy.sources else self._locate_stripe(copy.block, now)
                self._orders.copy(target, CopyOrder(copy.block, copy.size, urls, copy.crc32c, stripe))
                running[copy.block] = _Running(now, copy.size, copy.only_spreads)
                size += copy.size
            if not waiting:
                del self._waiting[target]

    def _locate_stripe(self, shard: BlockId, now: float) -> LocatedStripe | None:
        shards = self._engine.read(lambda txn: stripes.shards_of(txn, records.find_block(txn, shard)))
        return shards and shards.located({node.id: node.url for node in self._registry.readable(now)})

    def _withdraw_orders(self, nodes: Iterable[NodeId]) -> None:
        """Withdraw the queued and running copies to these datanodes, so that they are planned again."""
        for node in nodes:
            self._to_replan.update(self._running.pop(node, {}))
            self._to_replan.update(copy.block for copy in self._waiting.pop(node, ()))


def _record_outcome(txn: Txn, node: NodeId, copied: Sequence[int], bad: Sequence[int]) -> list[BlockId]:
    """Record the new replicas and remove the damaged ones. Return the copied blocks that no longer exist."""
    unused: list[BlockId] = []
    for number in copied:
        block = BlockId(number)
        record = records.find_block(txn, block)
        if record is None:
            unused.append(block)
        elif node not in record.nodes:
            holders.put_block(txn, block, replace(record, nodes=(*record.nodes, node)))
    for number in bad:
        block = BlockId(number)
        record = records.find_block(txn, block)
        if record is not None and node in record.nodes and number not in copied:
            holders.put_block(txn, block, replace(record, nodes=tuple(n for n in record.nodes if n != node)))
    return unused


def _count(by_node: Mapping[NodeId, Sized]) -> int:
    return sum(len(of_node) for of_node in by_node.values())
