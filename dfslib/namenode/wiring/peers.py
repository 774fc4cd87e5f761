"""Builds what the namenode knows about other processes: datanodes, exporters, namenodes and clients, and their keys."""

from __future__ import annotations

from typing import Final

from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.access.logins.passwords import Passwords
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.access.root_key import open_root
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.exporters import Exporters
from dfslib.namenode.exports.tunnels import Tunnels
from dfslib.namenode.replication.group.app import NamenodeRoutes
from dfslib.namenode.wiring.context import NodeContext
from dfslib.namenode.wiring.store import Store
from dfslib.transfer.peer_session import open_peer_session


class Peers:
    def __init__(self, context: NodeContext, store: Store, credentials: Credentials, policy: Policy) -> None:
        """Build the registries, keys and connections. Call this in the event loop. Raises the errors of `open_root`."""
        settings, clock, chance = context.settings, context.ports.clock, context.ports.chance
        has_secret = credentials.secret is not None
        self.root: Final = open_root(context.folder, credentials.secret, chance, context.ports.disk)
        self.registry: Final = Registry(settings["DFS_SUSPECT_AFTER"], settings["DFS_DEAD_AFTER"])
        self.exporters: Final = Exporters(settings["DFS_SUSPECT_AFTER"])
        self.trust: Final = Trust(self.root, clock, chance, self.registry.approvals, has_secret=has_secret)
        self.tls: Final = credentials.tls
        self.session: Final = open_peer_session(self.trust.headers, self.tls)
        self.to_exporters: Final = open_peer_session(self.trust.headers_for_exporter, self.tls)
        self.tunnels: Final = Tunnels(
            self.trust.headers_for_exporter, chance, lambda node: self.exporters.is_online(node, clock.monotonic_s())
        )
        self.namenodes: Final = NamenodeRoutes(None if context.leadership is None else context.leadership.members)
        self.policy: Final = policy
        self.clients: Final = Clients(
            store.engine, self.root, clock.wall_ns, demanded=policy.needs_token, has_secret=has_secret
        )
        store.engine.watch(self.clients.cache.committed)
        self.passwords: Final = Passwords(store.engine, context.tasks, clock, chance)
        self.limits: Final = Limits(
            settings["DFS_LIMIT_REQUESTS"],
            settings["DFS_LIMIT_BYTES"],
            settings["DFS_LIMIT_SESSIONS"],
            clock.monotonic_s,
        )
