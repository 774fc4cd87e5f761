"""Returns stripes to replicas. No bytes are decoded: repair replicates the data shards, and then the parity is dropped.

The stripe protects the data until then, so a crash at any point costs nothing. The survey finds unfinished stripes.
Decoding waits while the replicas would take the last free space, unless it frees space or saves a broken stripe.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from functools import partial
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, BlockId, NodeId, format_block
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.erasure.survey import Cursor, ErasureSurvey, is_urgent, must_decode
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.runtime.logs import event
from dfslib.runtime.pacing import Pace
from dfslib.tree import records, stripes
from dfslib.tree.copies import wanted_copies
from dfslib.tree.erasure_policy import Demands
from dfslib.tree.stripes import Shards
from dfslib.tree.transactions.engine import ReadTxn, Txn

log = logging.getLogger("dfs.erasure")

_ACTIVE_MAX: Final = 16
"""Stripes that are decoded at once. Each takes the space of its replicas and of its parity."""
_STALLED_S: Final = 120.0
"""After this long, a stripe that cannot get its replicas lets another one start."""


class _Active(NamedTuple):
    since_s: float
    size: int


class Decoder:
    def __init__(
        self, context: BlockContext, found: ErasureSurvey, repair: Repair, writer: BlockWriter, pace: Pace
    ) -> None:
        self._engine = context.engine
        self._replication = context.replication
        self._monotonic = context.clock.monotonic_s
        self._survey = found
        self._repair = repair
        self._writer = writer
        self._pace = pace
        self._active: dict[BlockId, _Active] = {}
        """The stripes that wait for repair."""
        self._cursor = Cursor()
        self._lacks_space = False

    async def run_once(self) -> None:
        """Dissolve the stripes whose data has its replicas, and start on the next ones."""
        for stripe_id, (since_s, _) in list(self._active.items()):
            members = self._repair.members()
            safe = {node for node, member in members.items() if member.is_safe}
            count = sum(member.counts for member in members.values())
            has_ended = await self._engine.transact(partial(self._finish, stripe_id, safe, count))
            if has_ended:
                log.info(event("stripe decoded", stripe=format_block(stripe_id)))
            if has_ended or self._monotonic() - since_s > _STALLED_S:
                self._active.pop(stripe_id)
        while len(self._active) < _ACTIVE_MAX and (waiting := self._survey.last.to_decode):
            stripe_id = self._cursor.take(waiting)
            if stripe_id in self._active or not self._engine.read(partial(self._has_space, stripe_id)):
                await asyncio.sleep(0)
            elif size := await self._engine.transact(partial(self._begin, stripe_id)):
                self._active[stripe_id] = _Active(self._monotonic(), size)
                self._repair.changed()
                await asyncio.sleep(self._pace.delay_s(size))

    def _has_space(self, stripe_id: BlockId, txn: ReadTxn) -> bool:
        """Return whether free space allows decoding a stripe, in addition to the active ones."""
        shards, known = _find(txn, stripe_id), {node.node_id for node in records.scan_nodes(txn)}
        if shards is None or shards.is_decoding or is_urgent(shards, known):
            return True
        demands = Demands(txn, self._replication)
        replicas = demands.most_replicas(demands.of(shards.stripe.shards))
        size = shards.stripe.size + sum(one.size for one in self._active.values())
        nodes = [node for node, member in self._repair.members().items() if member.counts]
        fits = self._writer.can_afford_move(replicas, size, [nodes])
        if not self._active:
            if not (fits or self._lacks_space):
                log.warning(event("decoding postponed", reason="too few datanodes have free space for the replicas"))
            self._lacks_space = not fits
        return fits

    def _begin(self, stripe_id: BlockId, txn: Txn) -> int:
        """Start decoding a stripe if that is still wanted. Return its size, or 0."""
        if (shards := _find(txn, stripe_id)) is None or not shards.live:
            return 0
        if not shards.is_decoding:
            demand = Demands(txn, self._replication).of(shards.stripe.shards)
            if not must_decode(txn, shards, demand, {node.node_id for node in records.scan_nodes(txn)}):
                return 0
            stripes.begin_decoding(txn, shards)
        return shards.stripe.size

    def _finish(self, stripe_id: BlockId, safe: Collection[NodeId], datanodes: int, txn: Txn) -> bool:
        """Dissolve a stripe if each shard in use has its replicas on `safe` datanodes. Return whether it is gone.

        If there are too few `datanodes` for that, the replicas must at least survive as many failures as the stripe.
        """
        if (shards := _find(txn, stripe_id)) is None:
            return True
        possible = max(datanodes, shards.stripe.scheme.parity + 1)
        for shard, record in shards.items():
            if record.live:
                wanted = wanted_copies(txn, shard, self._replication)
                needed = possible if wanted == REPLICATION_ALL else min(wanted, possible)
                if sum(node in safe for node in record.nodes) < needed:
                    return False
        stripes.dissolve(txn, shards)
        return True


def _find(txn: ReadTxn, stripe_id: BlockId) -> Shards | None:
    return None if stripes.find_stripe(txn, stripe_id) is None else stripes.get_shards(txn, stripe_id)
