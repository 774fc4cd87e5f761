"""Has missing copies made: gives orders to datanodes, and enters what they report.

Which blocks lack copies is looked for anew (looking.py) when something changed, as when a datanode came, went or
reported damage, and every minute. What is running is bounded, and is tried again when nothing comes of it.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Sized
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.model import BlockId, NodeId, format_block
from dfslib.namenode.membership.orders import Orders
from dfslib.namenode.membership.registry import NodeState, Registry
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import holders, records
from dfslib.namenode.repair.looking import Finding, Looking, Present
from dfslib.namenode.repair.moves import Moves
from dfslib.namenode.repair.planner import BlockState, Copy, Drop, Member, make_plan
from dfslib.runtime.logs import event
from dfslib.wire.messages import CopyOrder

log = logging.getLogger("dfs.repair")

_RUNNING_BYTES: Final = 256 << 20
_RUNNING_BLOCKS: Final = 256
"""Copies under way to one datanode: enough to keep it busy between two heartbeats, few enough to change one's mind."""
_GIVE_UP_S: Final = 600.0
"""A copy that nothing was heard of for so long is ordered again: a full block at 100 KB/s."""
_LATE_S: Final = 10.0
"""Where somebody waits for a copy, another datanode is asked for it after so long."""


class Progress(NamedTuple):
    """For the status. `short`: blocks that lacked copies when they were looked at last. `misplaced`: blocks with
    enough replicas in too few failure domains."""

    short: int
    lost: int
    waiting: int
    running: int
    done: int
    misplaced: int = 0


class _Running(NamedTuple):
    """An order that a datanode was given: when, and of how many bytes."""

    since_s: float
    size: int
    only_spreads: bool


class Repair:
    def __init__(
        self,
        engine: MetadataEngine,
        registry: Registry,
        orders: Orders,
        wanted: Callable[[ReadTxn, BlockId], int],
        monotonic: Callable[[], float],
        is_held: Callable[[], bool] = lambda: False,
        is_indexed: Callable[[], bool] = lambda: False,
        prove: Callable[[Finding], None] = lambda finding: None,
        sent_to: Callable[[NodeId], int] = lambda node: 0,
    ) -> None:
        """`wanted` gives a block's number of copies, or REPLICATION_ALL. `is_held`: no copy is to be deleted now, not
        even a surplus one. `is_indexed`: the indexes of blocks are complete, and stay so. `prove` takes what says that
        a block has too many copies, and drops them once the others are proved. `sent_to`: how many
        blocks in flight go to a datanode."""
        self._sent_to = sent_to
        self._engine = engine
        self._registry = registry
        self._orders = orders
        self._monotonic = monotonic
        self._looking = Looking(engine, wanted, monotonic, is_held, is_indexed, prove)
        self._waiting: dict[NodeId, deque[Copy]] = {}
        self._running: dict[NodeId, dict[BlockId, _Running]] = {}
        self._again: set[BlockId] = set()
        """Blocks whose copies were ordered or waited, and will not be made as they were planned."""
        self._members: dict[NodeId, tuple[NodeState, bool, str]] = {}
        self._has_ordered = False
        """Since it was looked last whether that is all."""
        self._is_repairing = False
        """The same, for copies of blocks with too few replicas."""
        self._done = 0
        self.moves: Final = Moves()

    @property
    def progress(self) -> Progress:
        tallies = self._looking.tallies
        short, lost = sum(tally.short for tally in tallies), sum(tally.lost for tally in tallies)
        misplaced = self._looking.misplaced
        return Progress(short, lost, _count(self._waiting), _count(self._running), self._done, misplaced)

    @property
    def is_at_work(self) -> bool:
        """Whether missing replicas are being copied, or the last change has not been examined yet. Copies that only add
        a failure domain do not count: they can take days, and a rolling update need not wait for them."""
        return self._looking.is_under_way or self._is_repairing

    def held_back(self, node: NodeId) -> int | None:
        """Blocks of this datanode that lack copies elsewhere, or are in flight; None while that is not known."""
        if self._looking.is_under_way:
            return None
        return self._sent_to(node) + sum(tally.held_back[node] for tally in self._looking.tallies)

    def is_busy(self, node: NodeId) -> bool:
        """Whether copies to this datanode are under way: what it says of them is waited for."""
        return bool(self._running.get(node)) or self.moves.is_copying_to(node)

    def changed(self) -> None:
        """Something happened after which blocks may lack copies."""
        self._looking.changed()

    def joined(self, node: NodeId) -> None:
        """A datanode comes anew, maybe since an answer did not reach it: nobody knows which orders it has. Each one may
        be given twice."""
        self._again.update(self._running.pop(node, {}))
        self.moves.ended(node, list(self.moves.copying))

    def members(self) -> Mapping[NodeId, Member]:
        """Return the datanodes that are not dead."""
        return self._present(self._monotonic()).members

    def domains(self) -> dict[NodeId, str]:
        """Return the failure domain of each datanode that is neither dead nor drained."""
        now = self._monotonic()
        nodes = [node for node in self._registry.all() if not (node.drained or node.dead)]
        return {node.id: node.domain for node in nodes if self._registry.state(node, now) is not NodeState.DEAD}

    def drop_surplus(self, blocks: Iterable[BlockId]) -> None:
        """Have the surplus replicas of a few blocks verified and dropped now."""
        self._looking.drop_surplus(blocks, self._present(self._monotonic()))

    def make_up(self, blocks: Mapping[BlockId, int], without: Collection[NodeId]) -> None:
        """Have blocks copied now until so many datanodes have them, not counting those of `without`: they are there,
        and somebody waits for them in vain. What is too many when they are back is given up then."""
        now = self._monotonic()
        avoided = set(without)
        ordered = self._put_first(blocks, avoided)
        for node, running in self._running.items():
            for block in running.keys() & blocks.keys():
                if now - running[block].since_s < _LATE_S:
                    ordered.add(block)
                else:
                    avoided.add(node)
        members = {node: member for node, member in self._present(now).members.items() if node not in avoided}
        found = self._engine.read(lambda txn: [(block, records.find_block(txn, block)) for block in blocks])
        states = [
            BlockState(block, record.size, record.nodes, blocks[block], record.crc32c)
            for block, record in found
            if record
        ]
        self._order([copy for copy in make_plan(states, members).copies if copy.block not in ordered], first=True)
        self._dispatch(now)

    def _put_first(self, blocks: Collection[BlockId], without: Collection[NodeId]) -> set[BlockId]:
        """Have copies that wait go before all others, but for those to `without`. Returns of which blocks there are."""
        found: set[BlockId] = set()
        for target, waiting in self._waiting.items():
            if target not in without and (urgent := [copy for copy in waiting if copy.block in blocks]):
                found.update(copy.block for copy in urgent)
                self._waiting[target] = deque([*urgent, *(copy for copy in waiting if copy.block not in blocks)])
        return found

    async def run_once(self) -> None:
        """Look who is there and what lacks copies, and give the orders that datanodes have room for."""
        now = self._monotonic()
        members = {
            node.id: (self._registry.state(node, now), self._registry.is_writable(node, now), node.domain)
            for node in self._registry.all()
        }
        if members != self._members:
            self._members = members
            self.changed()
            self._take_back(node for node, (state, *_) in members.items() if state is not NodeState.ALIVE)
        for running in self._running.values():
            for block in [block for block, order in running.items() if now - order.since_s > _GIVE_UP_S]:
                del running[block]
                self._again.add(block)
        present = self._present(now)
        if self._again:
            again, self._again = self._again, set()
            self._order(self._looking.plan(again, present))
        queued = {copy.block for waiting in self._waiting.values() for copy in waiting}
        queued.update(block for running in self._running.values() for block in running)
        if (self._has_ordered and not queued) or (self._is_repairing and self._only_spreads()):
            self._has_ordered, self._is_repairing = bool(queued), False
            self.changed()  # whether these were all
        try:
            await self._looking.look(present, queued, self._order_and_dispatch, self._delete)
        finally:
            for node in self._registry.all():
                if node.id not in present.members:  # it was dead or unknown: its copies may be struck behind its report
                    self._registry.gave_up(node.id)
        self._dispatch(self._monotonic())

    def _only_spreads(self) -> bool:
        """Return whether no waiting or running copy is of a block with too few replicas."""
        are_waiting = (copy.only_spreads for waiting in self._waiting.values() for copy in waiting)
        are_running = (order.only_spreads for running in self._running.values() for order in running.values())
        return all(are_waiting) and all(are_running)

    async def outcome(self, node: NodeId, copied: Sequence[int], failed: Sequence[int], bad: Sequence[int]) -> None:
        """What a datanode says of its orders, and of copies it found damaged. May be told twice."""
        if not (copied or failed or bad):
            return
        unused = await self._engine.transact(lambda txn: _enter(txn, node, copied, bad))
        self._orders.delete(unused, [node])
        self.moves.ended(node, (*copied, *failed))
        done = set(copied)
        for block in (*copied, *failed):
            if self._running.get(node, {}).pop(BlockId(block), None) is not None and block in done:
                self._done += 1
        self._again.update(map(BlockId, failed))
        for block in bad:
            log.warning(event("damaged copy", node=node, block=format_block(BlockId(block))))
        # A copy that was ordered before a drain may come behind the round that has counted the datanode's blocks.
        is_drained = (datanode := self._registry.get(node)) is not None and datanode.drained
        if failed or bad or is_drained:
            self.changed()
        self._dispatch(self._monotonic())

    def _present(self, now: float) -> Present:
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
        return Present(members, known, frozenset(node.id for node in self._registry.alive(now)), self.moves.sources)

    def _order(self, copies: Sequence[Copy], *, first: bool = False) -> None:
        """Have them made when their datanodes have room, `first`: before all that wait."""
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

    def _delete(self, drop: Drop) -> None:
        self._orders.delete([drop.block], [drop.node])

    def _dispatch(self, now: float) -> None:
        """Give each datanode as many orders as it has room for."""
        for target, waiting in list(self._waiting.items()):
            running = self._running.setdefault(target, {})
            size = sum(order.size for order in running.values())
            while waiting and len(running) < _RUNNING_BLOCKS and (not running or size < _RUNNING_BYTES):
                copy = waiting.popleft()
                if copy.block in running:
                    continue
                urls = [source.url for id in copy.sources if (source := self._registry.get(id))]
                self._orders.copy(target, CopyOrder(copy.block, copy.size, urls, copy.crc32c))
                running[copy.block] = _Running(now, copy.size, copy.only_spreads)
                size += copy.size
            if not waiting:
                del self._waiting[target]

    def _take_back(self, nodes: Iterable[NodeId]) -> None:
        """What these were to copy, others are."""
        for node in nodes:
            self._again.update(self._running.pop(node, {}))
            self._again.update(copy.block for copy in self._waiting.pop(node, ()))


def _enter(txn: Txn, node: NodeId, copied: Sequence[int], bad: Sequence[int]) -> list[BlockId]:
    """Enter new copies and strike damaged ones; the copied blocks that no file uses any more."""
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
