"""Assembles the namenode from its parts.

    Store         the metadata engine and its verifier
    Peers         datanodes, exporters, namenodes and clients, and their keys
    Durability    metadata recovery, the archive, the standby log, backups and the event feed
    BlockLayer    placement, writes, repair, balancing and compaction
    Files         the HTTP file API and mount sessions
    ControlPlane  the routes for datanodes, exporters and administrators

Each gets those above it as arguments, and adds its periodic work to `NodeContext.jobs`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any, ClassVar

from aiohttp import web

from dfslib.config import ConfigError, load_for
from dfslib.errors import DfsError
from dfslib.namenode.access.admission import admission, sender_of
from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.first_s3 import check_s3_settings
from dfslib.namenode.access.logins.identities import check_oidc_settings
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.api.http.app import make_app
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.in_flight import InFlight
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.blocks.write import Sending
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.cluster.membership.orders import Orders
from dfslib.namenode.cluster.membership.trust import Trust
from dfslib.namenode.operations.once import KEEP_S
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.replication.group.by_database import ByDatabase
from dfslib.namenode.replication.group.by_raft import ByRaft
from dfslib.namenode.replication.group.leading import Leadership
from dfslib.namenode.replication.group.member import GroupMember
from dfslib.namenode.wiring.context import NodeContext
from dfslib.namenode.wiring.control_plane import ControlPlane
from dfslib.namenode.wiring.durability import Durability
from dfslib.namenode.wiring.files import Files
from dfslib.namenode.wiring.peers import Peers
from dfslib.namenode.wiring.store import Store
from dfslib.runtime.hangup import Rereads
from dfslib.runtime.ids import BlockIds
from dfslib.runtime.jobs import Jobs
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.browsers import HostNames
from dfslib.transfer.cors import Origins
from dfslib.transfer.refusals import audit_refusals
from dfslib.wire.versions import Role


class NameNode:
    """The server that `DFS_NODE_CLASS=name_node.NameNode` selects."""

    role: ClassVar[Role] = Role.NAMENODE
    event_loop: ClassVar[str] = "uvloop"

    def __init__(
        self,
        settings: Mapping[str, Any],
        credentials: Credentials,
        ports: Ports = SYSTEM,
        leadership: Leadership | None = None,
    ) -> None:
        """Create a namenode. `leadership` describes the group that it leads, and is None for a single namenode."""
        self._settings = settings
        self._credentials = credentials
        self._ports = ports
        self._policy = Policy.of(settings)
        self.extra_ports = self._policy.extra_ports
        self._leadership = leadership
        self._listens = asyncio.Event()
        self._recovery: Recovery
        self._trust: Trust

    @classmethod
    def from_env(cls, env: Mapping[str, str], ports: Ports = SYSTEM) -> NameNode | GroupMember:
        """Create a single namenode or a group member from environment variables. Raises ConfigError."""
        settings = load_for("namenode", env)
        credentials = Credentials(settings, env.get("DFS_SECRET_FILE", ""))
        check_oidc_settings(settings)
        check_s3_settings(settings)
        if settings["DFS_JOIN_PORT"] == settings["DFS_PORT"]:
            raise ConfigError("DFS_JOIN_PORT must differ from DFS_PORT: anyone who reaches it can add a datanode")
        if settings["DFS_JOIN_HOST"] and not settings["DFS_JOIN_PORT"]:
            raise ConfigError("DFS_JOIN_HOST needs a join port: set DFS_JOIN_PORT too, or unset DFS_JOIN_HOST")
        if settings["DFS_NODE_ID"] and not settings["DFS_PEERS"]:
            raise ConfigError("DFS_NODE_ID (--id) is only for a group of namenodes: set DFS_PEERS (--peers) too")
        if settings["DFS_PEERS"] and settings["DFS_LOG_URL"]:
            raise ConfigError("DFS_PEERS and DFS_LOG_URL each select a metadata log: set only one of them")
        if settings["DFS_PEERS"] or settings["DFS_LOG_URL"]:
            group = ByRaft(settings, credentials, ports) if settings["DFS_PEERS"] else ByDatabase(settings, ports)
            return GroupMember(settings, credentials, group, partial(cls, settings, credentials, ports), ports)
        return cls(settings, credentials, ports)

    def app(self) -> web.Application:
        """Build the application. Its startup opens the metadata, and raises the errors of `Recovery.load`.

        Raises Unavailable if another namenode is using the metadata, InputOutput, OSError.
        """
        settings, ports, leadership = self._settings, self._ports, self._leadership
        shared = None if leadership is None else leadership.shared
        stamps = Stamps(ports.clock, KEEP_S, ports.executor)
        context = NodeContext(settings, ports, stamps, Tasks(), Jobs(), shared, leadership)
        store = Store(context)
        peers = Peers(context, store, self._credentials, self._policy)
        durability = Durability(context, store, peers)
        blocks = _block_layer(context, store, peers, durability.recovery)
        files = Files(context, store, peers, durability, blocks)
        control = ControlPlane(context, store, peers, durability, blocks, files)
        cluster = durability.recovery.cluster
        self._recovery, self._trust = durability.recovery, peers.trust

        async def lifespan(_: web.Application) -> AsyncIterator[None]:
            async with _open(context, store, peers, durability, blocks):
                context.jobs.start(context.tasks, lambda: cluster.state is State.OPEN and context.may_answer())
                context.tasks.spawn(control.setup.announce(self._listens), "setup code")
                store.is_serving = True
                yield
            store.crashes.disarm()

        app = make_app(
            [files.routes, control.routes],
            control.metrics,
            lifespan,
            cluster,
            control.authenticator.require_open,
            lambda: blocks.deferral.check_space(context.replication),
            HostNames(settings["DFS_ALLOWED_HOSTS"] or (), lambda: [node.public_url for node in peers.registry.all()]),
            Origins(settings["DFS_CORS_ORIGINS"] or ()),
            admission(control.authenticator, cluster, peers.limits, durability.standby.before_change),
            audit_refusals(ports.clock.monotonic_s, sender_of),
        )

        async def end_long_requests(_: web.Application) -> None:
            blocks.context.orders.stop_waiting()
            control.exporters.stop_waiting()
            peers.tunnels.cut_all()
            durability.feed.stop()
            await files.sessions.close_connections()

        app.on_shutdown.append(end_long_requests)
        return app

    def rereads(self) -> Rereads:
        return self._credentials.rereads(self.read_secrets)

    def read_secrets(self) -> None:
        """Reload the cluster secrets. Raises ConfigError."""
        self._trust.take_secret(self._credentials.read_secrets())

    async def run_while_serving(self) -> None:
        """Wait until the namenode must stop.

        Raises RestartProcess if the metadata turns out to be outdated or damaged, and InputOutput if its disk fails.
        """
        self._listens.set()
        await self._recovery.ending.wait()


def _block_layer(context: NodeContext, store: Store, peers: Peers, recovery: Recovery) -> BlockLayer:
    settings, clock, chance = context.settings, context.ports.clock, context.ports.chance
    shared = BlockContext(
        engine=store.engine,
        registry=peers.registry,
        orders=Orders(),
        session=peers.session,
        in_flight=InFlight(clock.monotonic_s),
        new_id=BlockIds(clock.wall_ns, chance),
        deletions=recovery.safe_mode,
        clock=clock,
        chance=chance,
        replication=context.replication,
        min_replicas=settings["DFS_MIN_REPLICAS"],
    )
    sending = Sending(settings["DFS_STALL_TIMEOUT"], peers.trust.writing, peers.tls)
    return BlockLayer(shared, recovery.cluster, sending, settings, context.tasks, context.jobs)


@asynccontextmanager
async def _open(
    context: NodeContext, store: Store, peers: Peers, durability: Durability, blocks: BlockLayer
) -> AsyncIterator[None]:
    """Load the metadata, and start the tasks that run even before it is served. Close everything on exit."""
    shared, tasks, recovery, shipper = context.shared, context.tasks, durability.recovery, durability.shipper

    def note_end() -> None:
        if recovery.cluster.state is State.OPEN:
            store.verifier.closing(recovery.cluster.epoch, store.engine.history.head.number)

    async with AsyncExitStack() as stack:
        stack.callback(durability.feed.close)
        if shared is None:
            stack.callback(store.engine.close)
            stack.callback(note_end)
        else:  # its last commits wait for the log, which runs on this loop
            stack.push_async_callback(asyncio.to_thread, store.engine.close)
            stack.push_async_callback(shared.resign)
        connections = peers.session, peers.to_exporters, peers.tunnels
        for part in (*connections, recovery, shipper, blocks.writer, blocks.unsynced, tasks):
            stack.push_async_callback(part.close)
        try:
            await recovery.load()
        except DfsError as error:
            if store.verifier.has_met_damage:  # the next start checks the store first
                raise RestartProcess(str(error)) from error
            if context.may_answer():
                raise
            raise RestartProcess(f"the leader lease was lost while loading the metadata: {error}") from error
        store.crashes.arm()
        shipper.begin()
        durability.backups.begin()
        tasks.spawn(recovery.run_until_open(), "opening")
        tasks.spawn(store.verifier.watch(), "verification")
        tasks.spawn(durability.standby.run(), "second log")
        yield
