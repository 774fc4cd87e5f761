"""Builds the control plane: the routes used by datanodes, exporters and administrators."""

from __future__ import annotations

from functools import partial
from typing import Final

from aiohttp import web

from dfslib.model import NodeId
from dfslib.namenode.access.admission import Authenticator
from dfslib.namenode.access.app import TokenRoutes
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.access.setup import SetupCode
from dfslib.namenode.api.events.app import EventRoutes
from dfslib.namenode.api.http.cluster import ClusterRoutes
from dfslib.namenode.api.http.exporters import ExporterRoutes, reader_route
from dfslib.namenode.api.http.gateways import GatewayRoutes
from dfslib.namenode.api.http.metrics import Metrics
from dfslib.namenode.api.http.upgrade import UpgradeRoutes
from dfslib.namenode.api.page.app import PageRoutes
from dfslib.namenode.blocks.repair.app import BalanceRoutes
from dfslib.namenode.cluster.health.activity import EVERY_S as ACTIVITY_EVERY_S
from dfslib.namenode.cluster.health.activity import Activity
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.exports.reach import probe_exporter
from dfslib.namenode.recovery.app import BackupRoutes
from dfslib.namenode.recovery.restore.lost_blocks import Finder
from dfslib.namenode.replication.group.app import NamenodeRoutes
from dfslib.namenode.wiring.blocks import Blocks
from dfslib.namenode.wiring.context import NodeContext
from dfslib.namenode.wiring.durability import Durability
from dfslib.namenode.wiring.files import Files
from dfslib.namenode.wiring.monitor import Monitor
from dfslib.namenode.wiring.peers import Peers
from dfslib.namenode.wiring.store import Store

_LINES_EVERY_S: Final = 1
"""The longest delay between declaring an exporter unreachable and failing the reads that wait for it."""


class ControlPlane:
    def __init__(
        self,
        context: NodeContext,
        store: Store,
        peers: Peers,
        durability: Durability,
        blocks: Blocks,
        files: Files,
        clients: Clients,
        policy: Policy,
        namenodes: NamenodeRoutes,
    ) -> None:
        engine, registry, trust, recovery = store.engine, peers.registry, peers.trust, durability.recovery
        settings, status, repair = context.settings, blocks.status, blocks.repair
        wall_ns, monotonic_s = context.ports.clock

        def joined(node: NodeId) -> None:
            durability.shipper.joined(node)
            blocks.unsynced.joined(node)
            blocks.writer.joined(node)
            if context.shared is not None:  # blocks from the previous leader may arrive after its first report
                registry.schedule_report(node)

        finder = Finder(
            peers.session, engine, status.urls, wall_ns, monotonic_s, lambda: recovery.safe_mode.held,
            blocks.orders.delete,
        )  # fmt: skip
        acceptance = Acceptance(
            engine,
            trust,
            recovery.cluster,
            registry,
            blocks.orders,
            blocks.writer,
            monotonic_s,
            wall_ns,
            policy,
            clients.had_token,
        )
        monitor = Monitor(context, store, peers, durability, blocks, files, acceptance.count_waiting, namenodes.status)
        self.setup: Final = SetupCode(clients, recovery.cluster, context.ports.chance, monotonic_s)
        self.authenticator: Final = Authenticator(policy, clients, recovery.cluster, self.setup)
        cluster_routes = ClusterRoutes(
            engine,
            trust,
            acceptance,
            self.authenticator,
            recovery,
            finder,
            registry,
            blocks.orders,
            blocks.in_flight,
            status,
            monitor.cluster,
            repair,
            blocks.survey,
            monotonic_s,
            wall_ns,
            joined,
            durability.standby.await_first_follower,
            files.sessions.send_nodes,
            blocks.writer.lost_at,
            files.traffic.count_downloads,
        )
        self.exporters: Final = ExporterRoutes(
            engine,
            trust,
            acceptance,
            recovery.cluster,
            registry,
            peers.exporters,
            peers.tunnels,
            partial(probe_exporter, peers.to_exporters),
            monotonic_s,
            files.service,
            files.sessions.leases,
        )
        self.metrics: Final = Metrics(
            monitor.facts,
            status.df,
            status.metadata,
            durability.shipper,
            namenodes.status,
            files.sessions,
            files.traffic,
        )
        activity = Activity(registry, lambda: self.metrics.requests)
        backups = BackupRoutes(
            durability.backups, recovery, monitor.cluster, context.tasks, settings["DFS_BODY_TIMEOUT"]
        )
        self.routes: Final[list[web.RouteDef]] = [
            *cluster_routes.routes(),
            *BalanceRoutes(blocks.balancer).routes(),
            *namenodes.routes(),
            *PageRoutes(activity.body).routes(),
            *UpgradeRoutes(registry, files.sessions, monotonic_s).routes(),
            *self.exporters.routes(),
            *GatewayRoutes(trust, acceptance, recovery.cluster, wall_ns).routes(),
            *backups.routes(),
            reader_route(trust, clients),
            *EventRoutes(durability.feed, engine, recovery.cluster, clients).routes(),
            *TokenRoutes(engine, clients, recovery.cluster, self.setup, wall_ns, context.ports.chance).routes(),
        ]
        context.jobs.add("finding", finder.run_once, every_s=1)
        context.jobs.add("activity", activity.run_once, every_s=ACTIVITY_EVERY_S)
        context.jobs.add("lines", peers.tunnels.run_once, every_s=_LINES_EVERY_S)
