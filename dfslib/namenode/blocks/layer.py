"""Builds the block layer, which is how the rest of the namenode reaches it."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

from dfslib.model import NodeId
from dfslib.namenode.blocks.capacity import Space, storable
from dfslib.namenode.blocks.compaction import Compaction
from dfslib.namenode.blocks.confirming import BlockConfirmer
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.blocks.erasure.decoder import Decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder
from dfslib.namenode.blocks.erasure.survey import ErasureSurvey
from dfslib.namenode.blocks.moving import Mover
from dfslib.namenode.blocks.repair.balancer import Balancer
from dfslib.namenode.blocks.repair.surplus import Surplus
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.namenode.blocks.write import BlockWriter, Sending
from dfslib.namenode.cluster.identity import Cluster
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.pacing import Pace
from dfslib.runtime.tasks import Tasks
from dfslib.tree import records
from dfslib.wire.messages import DfBody

_COMPACT_EVERY_S: Final = 2
_TAILS_EVERY_S: Final = 60
"""How often the fragmented ends of files are merged. Append-only files that share blocks are all moved out of them in
the same round.
"""
_DEFER_S: Final = 1
"""How often the deferred small writes of mounts are moved to datanodes, as one batch."""
_SYNC_EVERY_S: Final = 0.5
"""How often datanodes with unsynced blocks are asked to sync. This counts towards the second within which a mount's
writes become durable.
"""


class BlockLayer:
    """Writes, repairs, balances, compacts and encodes blocks. Each part uses only those that are built before it."""

    def __init__(
        self,
        context: BlockContext,
        cluster: Cluster,
        sending: Sending,
        settings: Mapping[str, Any],
        tasks: Tasks,
        jobs: Jobs,
    ) -> None:
        self.context: Final = context
        self.cluster: Final = cluster
        self._storable = lru_cache(maxsize=1)(storable)  # programs call statfs far more often than space changes
        self.repair: Final = Repair(context)
        self.balancer: Final = Balancer(context, self.repair, settings["DFS_BALANCE_RATE"])
        self.unsynced: Final = Unsynced(context, self.repair)
        self.writer: Final = BlockWriter(context, self.repair, self.unsynced, sending, tasks)
        mover = Mover(context.engine, self.writer, BlockConfirmer(context).confirm)
        self.deferral: Final = Deferral(
            context.engine, self.writer, mover, context.new_id, keeps_without_datanodes=context.engine.is_shared
        )
        compaction = Compaction(context, self.writer, mover)
        self.erasure: Final = ErasureSurvey(context)
        pace = Pace(settings["DFS_EC_RATE"], context.clock.monotonic_s)
        self.encoder: Final = Encoder(context, self.erasure, self.repair, self.writer, compaction, pace)
        decoder = Decoder(context, self.erasure, self.repair, self.writer, pace)
        jobs.add("erasure survey", self.erasure.run_once, every_s=1)
        jobs.add("encoding", self.encoder.run_once, every_s=1)
        jobs.add("decoding", decoder.run_once, every_s=1)
        jobs.add("repair", self.repair.run_once, every_s=0.5)
        jobs.add("surplus", Surplus(context, self.repair).run_once, every_s=0.5)
        jobs.add("survey", Survey(context, self.repair).run_once, every_s=1)
        jobs.add("balance", self.balancer.run_once, every_s=1)
        jobs.add("compaction", compaction.run_once, every_s=_COMPACT_EVERY_S)
        jobs.add("defragmentation", compaction.defragment, every_s=_COMPACT_EVERY_S)
        jobs.add("tails", compaction.merge_tails, every_s=_TAILS_EVERY_S)
        jobs.add("deferral", self.deferral.run_once, every_s=_DEFER_S)
        jobs.add("sync", self.unsynced.run_once, every_s=_SYNC_EVERY_S)

    def joined(self, node: NodeId) -> None:
        """Forget what was known about the orders and the unsynced blocks of a datanode that has joined or rejoined."""
        self.context.orders.forget(node)
        self.repair.joined(node)
        self.unsynced.joined(node)
        self.writer.joined(node)
        if self.context.engine.is_shared:  # blocks from the previous leader may arrive after its first report
            self.context.registry.schedule_report(node)

    def held_back(self, node: NodeId) -> int | None:
        """Return how many of a datanode's blocks are in flight or lack replicas elsewhere, or None during a scan."""
        count = self.repair.held_back(node)
        return None if count is None else count + self.writer.count_sent_to(node)

    def df(self) -> DfBody:
        """Return the cluster's disk usage. Space that only versions and automatic snapshots hold counts as free."""
        context, held = self.context, self.writer.held.reclaimable
        alive = context.registry.alive(context.clock.monotonic_s())
        totals = context.engine.read(records.get_totals) if self.cluster.is_readable else records.Totals()
        disks = {node.pool: node for node in sorted(alive, key=attrgetter("free"))}.values()
        spaces = tuple(Space(node.domain, node.pool, node.free + held.get(node.id, 0)) for node in alive)
        reclaimable = sum(held.get(node.id, 0) for node in disks)
        return DfBody(
            capacity=sum(node.capacity for node in disks),
            used=max(0, sum(node.used for node in alive) - reclaimable),
            free=sum(node.free for node in disks) + reclaimable,
            available=self._storable(spaces, context.replication, context.required(context.replication)),
            bytes=totals.bytes,
            files=totals.files,
            directories=totals.directories,
            nodes=len(alive),
            erasure_saved_bytes=self.erasure.last.saved_bytes,
            snapshot_bytes=self.writer.held.snapshot_bytes,
        )
