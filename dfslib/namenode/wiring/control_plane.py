"""Builds the control plane: the routes used by datanodes, exporters and administrators."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from dfslib.namenode.access.admission import Authenticator
from dfslib.namenode.access.app import TokenRoutes
from dfslib.namenode.access.first_s3 import FirstS3
from dfslib.namenode.access.logins.app import LoginRoutes
from dfslib.namenode.access.setup import SetupCode
from dfslib.namenode.api.events.app import EventRoutes
from dfslib.namenode.api.http.agents import AgentRoutes
from dfslib.namenode.api.http.cluster import ClusterRoutes
from dfslib.namenode.api.http.datanodes import DatanodeRoutes
from dfslib.namenode.api.http.exporters import ExporterLinks, ExporterRoutes, reader_route
from dfslib.namenode.api.http.gateways import GatewayRoutes
from dfslib.namenode.api.http.hosts import host_route
from dfslib.namenode.api.http.metrics import ArchiveCollector, ClusterCollector, Metrics
from dfslib.namenode.api.page.app import PageRoutes
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.cluster.health.activity import EVERY_S as ACTIVITY_EVERY_S
from dfslib.namenode.cluster.health.activity import Activity
from dfslib.namenode.cluster.heartbeats.joining import JoinHandler
from dfslib.namenode.cluster.heartbeats.reporting import ReportHandler
from dfslib.namenode.cluster.membership.acceptance import Acceptance
from dfslib.namenode.cluster.membership.deaths import Deaths
from dfslib.namenode.recovery.app import BackupRoutes
from dfslib.namenode.recovery.restore.lost_blocks import Finder
from dfslib.namenode.replication.group.metrics import GroupCollector
from dfslib.namenode.sessions.metrics import ExclusiveLeasesCollector, MountsCollector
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
        self, context: NodeContext, store: Store, peers: Peers, durability: Durability, blocks: BlockLayer, files: Files
    ) -> None:
        engine, registry, trust, recovery = store.engine, peers.registry, peers.trust, durability.recovery
        settings, clients, policy = context.settings, peers.clients, peers.policy
        clock = context.ports.clock
        finder = Finder(blocks.context)
        acceptance = Acceptance(engine, trust, recovery.cluster, registry, clients, policy)
        joining = JoinHandler(blocks, acceptance, recovery, durability.shipper)
        reporting = ReportHandler(blocks, acceptance, recovery, finder, durability.standby, files.traffic)
        monitor = Monitor(context, store, peers, durability, blocks, files)
        self.setup: Final = SetupCode(clients, recovery.cluster, context.ports.chance, clock.monotonic_s)
        self.authenticator: Final = Authenticator(policy, clients, recovery.cluster, self.setup)
        links = ExporterLinks(peers.exporters, peers.tunnels, peers.to_exporters)
        self.exporters: Final = ExporterRoutes(engine, acceptance, links, files.service, files.sessions.leases)
        collectors = (
            GroupCollector(peers.namenodes.status, leads=True),
            ClusterCollector(monitor.facts, blocks),
            ArchiveCollector(monitor.metadata, durability.shipper),
            ExclusiveLeasesCollector(files.sessions),
            MountsCollector(files.sessions),
        )
        self.metrics: Final = Metrics(collectors, files.traffic, peers.limits)
        activity = Activity(registry, lambda: self.metrics.requests)
        backups = BackupRoutes(
            durability.backups, recovery, monitor.cluster, context.tasks, settings["DFS_BODY_TIMEOUT"]
        )
        self.routes: Final[list[web.RouteDef]] = [
            *ClusterRoutes(blocks, acceptance, recovery, files.sessions, monitor).routes(),
            *DatanodeRoutes(trust, self.authenticator, joining, reporting).routes(),
            *peers.namenodes.routes(),
            *PageRoutes(activity.body).routes(),
            *self.exporters.routes(),
            *GatewayRoutes(acceptance, monitor.services).routes(),
            host_route(engine, monitor.services, clock),
            *AgentRoutes(
                engine, acceptance, monitor.services, settings["DFS_AGENT_SCOPE"], context.ports.chance
            ).routes(),
            *backups.routes(),
            reader_route(trust, clients, engine),
            *EventRoutes(durability.feed, engine, recovery.cluster, clients).routes(),
            *TokenRoutes(engine, clients, recovery.cluster, self.setup, clock, context.ports.chance).routes(),
            *LoginRoutes(engine, clients, peers.passwords, recovery.cluster, settings, context.ports).routes(),
        ]
        if (first := FirstS3(engine, settings, context.ports)).is_wanted:
            context.jobs.add("first S3 key", first.run_once, every_s=0.2)
        context.jobs.add("deaths", Deaths(engine, registry, clock.monotonic_s).run_once, every_s=1)
        context.jobs.add("finding", finder.run_once, every_s=1)
        context.jobs.add("activity", activity.run_once, every_s=ACTIVITY_EVERY_S)
        context.jobs.add("lines", peers.tunnels.run_once, every_s=_LINES_EVERY_S)
