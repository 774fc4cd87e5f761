"""Builds the block layer: placement, writes, repair, balancing and compaction."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from dfslib.model import REPLICATION_ALL, BlockId, NodeId
from dfslib.namenode.api.http.erasure import ErasureState
from dfslib.namenode.blocks.compaction import Compaction
from dfslib.namenode.blocks.confirming import BlockConfirmer
from dfslib.namenode.blocks.deferral import Deferral
from dfslib.namenode.blocks.discarding import BlockDiscarder
from dfslib.namenode.blocks.erasure.decoder import Decoder
from dfslib.namenode.blocks.erasure.encoder import Encoder, EncoderPorts
from dfslib.namenode.blocks.erasure.survey import ErasureSurvey
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.blocks.moving import Mover
from dfslib.namenode.blocks.repair.balancer import Balancer
from dfslib.namenode.blocks.repair.selection import Selection
from dfslib.namenode.blocks.repair.surplus import Surplus
from dfslib.namenode.blocks.repair.survey import Survey
from dfslib.namenode.blocks.repair.throttle import Throttle
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.blocks.unsynced import Unsynced
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.health.status import ClusterStatus
from dfslib.namenode.cluster.membership.deaths import Deaths
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.history.snapshots.measuring import Meter
from dfslib.namenode.history.space import snapshot_space
from dfslib.namenode.wiring.context import NodeContext
from dfslib.namenode.wiring.durability import Durability
from dfslib.namenode.wiring.peers import Peers
from dfslib.namenode.wiring.store import Store
from dfslib.runtime.ids import BlockIds
from dfslib.runtime.pacing import Pace
from dfslib.transfer import proofs
from dfslib.tree.copies import wanted_copies
from dfslib.wire.group import GroupBody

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


class Blocks:
    def __init__(
        self,
        context: NodeContext,
        store: Store,
        peers: Peers,
        durability: Durability,
        needs_token: Callable[[], bool],
        group: Callable[[], GroupBody],
    ) -> None:
        """Build the block layer. `needs_token` and `group` are only used to report the cluster's status."""
        engine, registry, session, trust = store.engine, peers.registry, peers.session, peers.trust
        recovery, chance, default = durability.recovery, context.ports.chance, context.replication
        wall_ns, monotonic_s = context.ports.clock
        self.orders: Final = Orders()
        self.in_flight: Final = InFlight(monotonic_s)
        new_id = BlockIds(wall_ns, chance)
        wanted = partial(wanted_copies, default=default)
        self.repair: Final = Repair(
            engine,
            registry,
            self.orders,
            wanted,
            monotonic_s,
            lambda: recovery.safe_mode.held,
            lambda: self.survey.is_kept,
            lambda finding: surplus.take(finding),
            lambda node: self.writer.count_sent_to(node),
        )
        ask_for_proofs = partial(proofs.ask_for_proofs, session)

        async def lacks(node: NodeId, block: BlockId) -> None:
            await self.repair.outcome(node, (), (), (block,))

        surplus = Surplus(
            engine,
            self.orders,
            lambda: {node.id: node.url for node in registry.alive(monotonic_s())},
            ask_for_proofs,
            partial(proofs.has_block, session),
            monotonic_s,
            chance,
            on_bad=lacks,
        )
        self.survey: Final = Survey(engine, default, monotonic_s, self.repair.changed, self.repair.domains)

        def obstacle() -> str:
            if recovery.safe_mode.held:
                return "deletions are suspended after a restore; dfs release resumes them"
            return "" if self.survey.is_kept else "the block index is being built"

        self.balancer: Final = Balancer(
            engine,
            registry,
            self.orders,
            self.repair,
            Selection(engine, wanted, self.in_flight, monotonic_s),
            Throttle(context.settings["DFS_BALANCE_RATE"]),
            monotonic_s,
            obstacle=obstacle,
            is_dropping=lambda: surplus.is_busy,
        )
        self.writer: Final = BlockWriter(
            session,
            registry,
            self.in_flight,
            BlockDiscarder(engine, self.orders, self.in_flight),
            context.tasks,
            new_id,
            monotonic_s,
            replication=default,
            min_replicas=context.settings["DFS_MIN_REPLICAS"],
            stall_timeout_s=context.settings["DFS_STALL_TIMEOUT"],
            on_short=self.repair.changed,
            on_doubt=lambda node, block: self.unsynced.doubt(node, block),
            writing=trust.writing,
            tls=peers.tls,
        )
        self.unsynced: Final = Unsynced(
            session,
            engine,
            registry,
            self.in_flight,
            monotonic_s,
            lambda: self.writer.required(REPLICATION_ALL),
            self.repair.copy_urgently,
            lacks,
        )
        stripe_survey = ErasureSurvey(engine, registry, default, context.ports.clock)
        self.status: Final = ClusterStatus(
            engine,
            recovery,
            durability.standby,
            store.verifier,
            registry,
            self.writer.required,
            default,
            self.repair,
            monotonic_s,
            needs_token,
            peers.exporters,
            group,
            lambda: self.deferral.metadata_only_bytes,
            self.writer.held,
            lambda: stripe_survey.last.saved_bytes,
            relies_on_own_disk=context.relies_on_own_disk,
        )

        def doubted(node: NodeId) -> None:
            registry.slowed(node, monotonic_s())
            registry.schedule_report(node)  # it may have stored the block anyway; its next block report will show

        confirming = BlockConfirmer(
            ask_for_proofs,
            lambda node: None if (datanode := registry.get(node)) is None else datanode.url,
            self.writer.required,
            chance,
            on_doubt=doubted,
        )
        mover = Mover(engine, self.writer, confirming.confirm)
        compaction = Compaction(session, engine, self.writer, mover, self.status.urls, wall_ns)
        self.deferral: Final = Deferral(
            engine, self.writer, mover, new_id, keeps_without_datanodes=context.works_without_datanodes
        )
        self.meter: Final = Meter(engine, monotonic_s)
        space = snapshot_space.SnapshotSpace(
            engine, registry, self.writer, self.meter, monotonic_s, lambda: recovery.safe_mode.held
        )
        rate = context.settings["DFS_EC_RATE"]
        pace = Pace(rate, monotonic_s)
        ports = EncoderPorts(
            session, registry, self.in_flight, self.writer, compaction, new_id, trust.writing, monotonic_s, chance
        )
        encoder = Encoder(engine, stripe_survey, ports, pace, default, obstacle)
        decoder = Decoder(engine, stripe_survey, self.repair, self.writer, pace, default, monotonic_s)

        def count_domains() -> int:
            return len({member.domain for member in self.repair.members().values() if member.counts})

        self.erasure: Final = ErasureState(stripe_survey, encoder, count_domains, default, rate)
        context.jobs.add("erasure survey", stripe_survey.run_once, every_s=1)
        context.jobs.add("encoding", encoder.run_once, every_s=1)
        context.jobs.add("decoding", decoder.run_once, every_s=1)
        context.jobs.add("snapshot space", space.run_once, every_s=snapshot_space.EVERY_S)
        context.jobs.add("repair", self.repair.run_once, every_s=0.5)
        context.jobs.add("surplus", surplus.run_once, every_s=0.5)
        context.jobs.add("survey", self.survey.run_once, every_s=1)
        context.jobs.add("balance", self.balancer.run_once, every_s=1)
        context.jobs.add("compaction", compaction.run_once, every_s=_COMPACT_EVERY_S)
        context.jobs.add("defragmentation", compaction.defragment, every_s=_COMPACT_EVERY_S)
        context.jobs.add("tails", compaction.merge_tails, every_s=_TAILS_EVERY_S)
        context.jobs.add("deferral", self.deferral.run_once, every_s=_DEFER_S)
        context.jobs.add("sync", self.unsynced.run_once, every_s=_SYNC_EVERY_S)
        context.jobs.add("deaths", Deaths(engine, registry, monotonic_s).run_once, every_s=1)
