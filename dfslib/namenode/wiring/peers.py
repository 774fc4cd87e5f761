"""Builds the registries of datanodes and exporters, and the keys and connections used to talk to them."""

from __future__ import annotations

from typing import Final

from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.root_key import open_root
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.exports.exporters import Exporters
from dfslib.namenode.exports.tunnels import Tunnels
from dfslib.namenode.wiring.context import NodeContext
from dfslib.transfer.peer_session import open_peer_session


class Peers:
    def __init__(self, context: NodeContext, credentials: Credentials) -> None:
        """Build the registries, keys and connections. Call this in the event loop. Raises the errors of `open_root`."""
        settings, clock, chance = context.settings, context.ports.clock, context.ports.chance
        self.has_secret: Final = credentials.secret is not None
        self.root: Final = open_root(context.folder, credentials.secret, chance, context.ports.disk)
        self.registry: Final = Registry(settings["DFS_SUSPECT_AFTER"], settings["DFS_DEAD_AFTER"])
        self.exporters: Final = Exporters(settings["DFS_SUSPECT_AFTER"])
        self.trust: Final = Trust(self.root, clock, chance, self.registry.approvals.accepts, has_secret=self.has_secret)
        self.tls: Final = credentials.tls
        self.session: Final = open_peer_session(self.trust.headers, self.tls)
        self.to_exporters: Final = open_peer_session(self.trust.headers_for_exporter, self.tls)
        self.tunnels: Final = Tunnels(
            self.trust.headers_for_exporter, chance, lambda node: self.exporters.is_online(node, clock.monotonic_s())
        )
