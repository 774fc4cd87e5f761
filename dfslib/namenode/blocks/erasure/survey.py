"""Scans all blocks for those to encode, pack or decode, and counts them for the status. It only reads.

A demand changes with every rename, link, copy and `setrep`, so none of these queues anything: the next pass sees the
result. A cluster without policies and stripes is not scanned.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, BlockId, InodeId, NodeId
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.moving import PIECES_MAX, pieces_of
from dfslib.runtime.ids import written_ns
from dfslib.tree import keys, records, stripes
from dfslib.tree.erasure_policy import Demand, Demands, Policy, scan_policies
from dfslib.tree.records import BlockRecord
from dfslib.tree.stripes import Shards
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.scan import Scan, StepLimits

BLOCK_BYTES_MIN = 4 << 20
"""Smaller blocks are packed first. Each shard costs a file, a record and a sync."""
_QUEUED_MAX: Final = 20_000
"""The most entries in each list of work. The next pass finds the rest."""
_STEP: Final = StepLimits(keys=500, rest=4)
_PAUSE_MIN_S: Final = 2.0
"""The shortest pause between passes."""


class PackGroup(NamedTuple):
    """Small blocks are packed together only if they have the same policy and number of replicas."""

    policy: Policy
    replicas: int


@dataclass
class Pass:
    """The counts and the work that one pass has found. wire/erasure.py explains the counts."""

    stripes: int = 0
    stored_bytes: int = 0
    replicated_bytes: int = 0
    recent_bytes: int = 0
    small_bytes: int = 0
    decoding_bytes: int = 0
    degraded_stripes: int = 0
    unreadable_stripes: int = 0
    encoded: Counter[InodeId] = field(default_factory=Counter)
    waiting: Counter[InodeId] = field(default_factory=Counter)
    """Bytes by the directory of their policy, or under 0 if they have none."""
    packable: Counter[PackGroup] = field(default_factory=Counter)
    to_encode: deque[BlockId] = field(default_factory=deque)
    to_pack: dict[PackGroup, deque[BlockId]] = field(default_factory=dict)
    to_decode: deque[BlockId] = field(default_factory=deque)

    @property
    def saved_bytes(self) -> int:
        return self.replicated_bytes - self.stored_bytes

    def bytes_by_state(self) -> dict[str, int]:
        encoded, waiting = self.encoded.total(), self.waiting.total()
        return {"encoded": encoded, "waiting": waiting, "decoding": self.decoding_bytes, "saved": self.saved_bytes}


class Cursor:
    """Takes work from the sorted lists of successive passes in turn, so that failing blocks starve no others."""

    def __init__(self) -> None:
        self._last = -1

    def take(self, waiting: deque[BlockId]) -> BlockId:
        at = bisect_right(waiting, self._last) % len(waiting)
        self._last = block = waiting[at]
        del waiting[at]
        return block


def is_urgent(shards: Shards, known: Collection[NodeId]) -> bool:
    """Return whether a stripe is worth compacting, or the `known` datanodes have too few shards to protect the rest."""
    return 2 * shards.live < shards.stripe.size or not shards.is_readable_from(known)


def must_decode(txn: ReadTxn, shards: Shards, demand: Demand, known: Collection[NodeId]) -> bool:
    """Return whether a stripe in use should return to replicas: if its files demand that, or if it `is_urgent`."""
    if demand.needs_replicas or is_urgent(shards, known):
        return True
    if demand.policy is None:
        return next(scan_policies(txn), None) is None
    return demand.policy.parity > shards.stripe.scheme.parity


class ErasureSurvey:
    def __init__(self, context: BlockContext) -> None:
        self._engine = context.engine
        self._registry = context.registry
        self._replication = context.replication
        self._clocks = context.clock
        self._next_s = float("-inf")
        self._policies: list[Policy] | None = None
        """The policies when the last finished pass began."""
        self.last = Pass()
        """The last finished pass. The encoder and the decoder consume its work."""

    def is_current(self, txn: ReadTxn) -> bool:
        """Return whether the last pass began with the present policies."""
        return self._policies == list(scan_policies(txn))

    async def run_once(self) -> None:
        """Make one pass, if it is due."""
        if self._clocks.monotonic_s() < self._next_s and self._engine.read(self.is_current):
            return
        policies = self._engine.read(lambda txn: list(scan_policies(txn)))
        has_stripes = self._engine.read(lambda txn: any(stripes.scan_stripes(txn)))
        found, scan = Pass(), Scan([keys.BLOCKS] if policies or has_stripes else [], self._clocks.monotonic_s, _STEP)
        while not scan.is_finished:
            self._engine.read(partial(self._step, found, scan))
            await asyncio.sleep(scan.rest_s())
        for group, size in found.packable.items():
            if size >= BLOCK_BYTES_MIN:
                found.waiting[group.policy.directory] += size
            else:
                found.small_bytes += size
                del found.to_pack[group]
        self._finish(found, policies, scan.pause_s)

    def _finish(self, found: Pass, policies: list[Policy], pause_s: float) -> None:
        self.last, self._policies = found, policies
        self._next_s = self._clocks.monotonic_s() + max(_PAUSE_MIN_S, pause_s)

    def _step(self, found: Pass, scan: Scan, txn: ReadTxn) -> None:
        demands = Demands(txn, self._replication)
        readable = {node.id for node in self._registry.readable(self._clocks.monotonic_s())}
        for key, value in scan.step(txn):
            block, record = keys.block_of(key), records.decode_block(value)
            if record.stripe == block:
                self._examine_stripe(txn, found, stripes.get_shards(txn, block), demands, readable)
            elif record.wants_copies and not (record.stripe or record.is_sparse):
                self._examine_block(txn, found, block, record, demands)

    def _examine_block(self, txn: ReadTxn, found: Pass, block: BlockId, record: BlockRecord, demands: Demands) -> None:
        demand = demands.to_encode(block)
        if demand is None or (policy := demand.policy) is None:
            return
        # A block that compaction has just written is as cold as its files. A file's version is the time of its change.
        changed_ns = min(written_ns(block), max(file.version for file in demand.files) * 1000)
        size = min(record.size, record.live)
        if policy.after_s and self._clocks.wall_ns() - changed_ns < policy.after_s * 10**9:
            found.recent_bytes += size
        elif record.size >= BLOCK_BYTES_MIN:
            found.waiting[policy.directory] += size
            _offer(found.to_encode, block)
        elif record.live * PIECES_MAX < BLOCK_BYTES_MIN * len(demand.files):  # a pack of such files stays too small
            found.small_bytes += size
        else:
            group = PackGroup(policy, demands.most_replicas(demand))
            # Not `live`, which counts shared bytes once for each file: the pack would never reach that size.
            found.packable[group] += sum(piece.size for piece in pieces_of(txn, [block])[block])
            _offer(found.to_pack.setdefault(group, deque()), block)

    def _examine_stripe(
        self, txn: ReadTxn, found: Pass, shards: Shards, demands: Demands, readable: Collection[NodeId]
    ) -> None:
        if not shards.live:
            return
        stripe, demand = shards.stripe, demands.of(shards.stripe.shards)
        size, replicas = sum(min(one.size, one.live) for one in shards.records), demands.most_replicas(demand)
        found.stripes += 1
        found.encoded[demand.policy.directory if demand.policy else InodeId(0)] += size
        found.stored_bytes += sum(one.size for one in shards.records)
        found.replicated_bytes += stripe.size * (self._registry.count if replicas == REPLICATION_ALL else replicas)
        count = shards.count_on(readable)
        known = readable if count >= stripe.data else {node.id for node in self._registry.all()}
        found.unreadable_stripes += count < stripe.data
        found.degraded_stripes += stripe.data <= count < len(stripe.shards)
        if shards.is_decoding or must_decode(txn, shards, demand, known):
            found.decoding_bytes += size
            _offer(found.to_decode, stripe.id)


def _offer(queue: deque[BlockId], block: BlockId) -> None:
    if len(queue) < _QUEUED_MAX:
        queue.append(block)
