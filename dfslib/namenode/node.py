"""The namenode, put together from its parts.

    Store     the metadata's store, with who looks after it
    Peers     who belongs to the cluster, and by what they are known
    Copies    how the metadata is opened, its copies elsewhere, and what tells of changes
    Blocks    where blocks go, and how many copies there are
    Files     what clients ask for: files over HTTP, and the sessions of mounts
    Running   what datanodes, exporters and those who run the cluster ask for

Each may use those above it.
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
from dfslib.namenode.access.admission import admission, name_of
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.app import make_app
from dfslib.namenode.checkpoint.cluster import Cluster, State
from dfslib.namenode.checkpoint.keeper import Keeper
from dfslib.namenode.credentials import Credentials
from dfslib.namenode.files.held import free_for
from dfslib.namenode.group.app import NamenodeRoutes
from dfslib.namenode.group.arrivals import came_within_lease
from dfslib.namenode.group.by_database import ByDatabase
from dfslib.namenode.group.by_raft import ByRaft
from dfslib.namenode.group.directory import remove_id
from dfslib.namenode.group.leading import Leadership, forget_other_leaders
from dfslib.namenode.group.leaving import leave_group, require_no_database
from dfslib.namenode.group.member import GroupMember
from dfslib.namenode.membership.trust import Trust
from dfslib.namenode.operations.once import KEEP_S
from dfslib.namenode.parts.blocks import Blocks
from dfslib.namenode.parts.copies import Copies
from dfslib.namenode.parts.files import Files
from dfslib.namenode.parts.given import Chore, Given
from dfslib.namenode.parts.peers import Peers
from dfslib.namenode.parts.running import Running
from dfslib.namenode.parts.store import Store
from dfslib.runtime.hangup import Rereads
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import StartAgain
from dfslib.runtime.stamps import Stamps
from dfslib.runtime.system import SYSTEM
from dfslib.runtime.tasks import Tasks, run_forever
from dfslib.transfer.browsers import HostNames
from dfslib.transfer.cors import Origins
from dfslib.transfer.refusals import telling_refusals
from dfslib.wire.versions import Role


class NameNode:
    """`DFS_NODE_CLASS=name_node.NameNode`."""

    role: ClassVar[Role] = Role.NAMENODE
    event_loop: ClassVar[str] = "uvloop"

    def __init__(
        self,
        settings: Mapping[str, Any],
        credentials: Credentials,
        ports: Ports = SYSTEM,
        leadership: Leadership | None = None,
    ) -> None:
        """`leadership`: of the group that this one leads; None where there is one namenode."""
        self._settings = settings
        self._credentials = credentials
        self._ports = ports
        self._policy = Policy.of(settings)
        self.extra_ports = self._policy.extra_ports
        self._leadership = leadership
        self._namenodes = NamenodeRoutes(None if leadership is None else leadership.members)
        self._listens = asyncio.Event()
        self._keeper: Keeper
        self._trust: Trust

    @classmethod
    def from_env(cls, env: Mapping[str, str], ports: Ports = SYSTEM) -> NameNode | GroupMember:
        """Raises ConfigError."""
        settings = load_for("namenode", env)
        credentials = Credentials(settings, env.get("DFS_SECRET_FILE", ""))
        if settings["DFS_JOIN_PORT"] == settings["DFS_PORT"]:
            raise ConfigError("DFS_JOIN_PORT must differ from DFS_PORT: anyone who reaches it can add a datanode")
        if settings["DFS_JOIN_HOST"] and not settings["DFS_JOIN_PORT"]:
            raise ConfigError("DFS_JOIN_HOST says where the join port listens: set DFS_JOIN_PORT too, or unset it")
        if settings["DFS_NODE_ID"] and not settings["DFS_PEERS"]:
            raise ConfigError("DFS_NODE_ID (--id) is one of a group, which DFS_PEERS (--peers) has to name")
        if settings["DFS_PEERS"] and settings["DFS_LOG_URL"]:
            raise ConfigError("DFS_PEERS and DFS_LOG_URL do not go together: each says where the log is")
        if settings["DFS_PEERS"] or settings["DFS_LOG_URL"]:
            group = ByRaft(settings, credentials, ports) if settings["DFS_PEERS"] else ByDatabase(settings, ports)
            return GroupMember(settings, credentials, group, partial(cls, settings, credentials, ports), ports)
        return cls(settings, credentials, ports)

    def app(self) -> web.Application:
        """Raises Unavailable where another namenode has the metadata, InputOutput, OSError. The application's start
        opens it, and raises what `Keeper.load` does."""
        settings, ports, leadership = self._settings, self._ports, self._leadership
        shared = None if leadership is None else leadership.shared
        stamps = Stamps(ports.clock.wall_ns, ports.clock.monotonic_s, KEEP_S, ports.executor)
        given = Given(settings, ports, stamps, Tasks(), shared)
        if shared is not None:
            forget_other_leaders(given.folder)
        else:
            require_no_database(given.folder)
            leave_group(given.folder, ports)
        is_serving = False
        """Nobody is answered before."""

        def may_read() -> bool:
            return not is_serving or came_within_lease() or given.may_answer()

        store = Store(
            given,
            None if leadership is None else leadership.disk_watch,
            cannot_commit=lambda reason: copies.keeper.ending.cannot_commit(reason),
            may_read=may_read,
            when_copied=lambda number, answer: copies.second_log.when_copied(number, answer),
            on_stored=lambda: copies.sync_recent(),
        )
        if shared is None:  # now that the folder is this process's
            remove_id(given.folder, ports.disk)
        peers = Peers(given, self._credentials)
        clients = Clients(
            store.engine,
            peers.root,
            ports.clock.wall_ns,
            demanded=self._policy.needs_token,
            has_secret=peers.has_secret,
        )
        limits = Limits(
            settings["DFS_LIMIT_REQUESTS"],
            settings["DFS_LIMIT_BYTES"],
            settings["DFS_LIMIT_SESSIONS"],
            ports.clock.monotonic_s,
            lambda limit: running.metrics.refused(limit),
        )

        def opened() -> None:
            clients.opened()
            files.sessions.load()  # before anybody changes what mounts of before may rely on still

        copies = Copies(given, store, peers, opened)
        blocks = Blocks(given, store, peers, copies, clients.are_asked, self._namenodes.standing)
        files = Files(given, store, peers, copies, blocks, clients, limits)
        running = Running(given, store, peers, copies, blocks, files, clients, self._policy, self._namenodes)
        self._keeper, self._trust = copies.keeper, peers.trust

        async def life(_: web.Application) -> AsyncIterator[None]:
            nonlocal is_serving
            async with _open(given, store, peers, copies, blocks):
                for chore in (*files.chores, *blocks.chores, *running.chores, *copies.chores):
                    _spawn(given, copies.keeper.cluster, chore)
                given.tasks.spawn(running.setup.announce(self._listens), "setup code")
                is_serving = True
                yield
            store.crashes.disarm()

        app = make_app(
            [files.routes, running.routes],
            running.metrics,
            life,
            copies.keeper.cluster,
            running.authenticator.require_open,
            lambda: blocks.deferral.check_space(given.replication),
            HostNames(settings["DFS_ALLOWED_HOSTS"] or (), lambda: [node.public_url for node in peers.registry.all()]),
            Origins(settings["DFS_CORS_ORIGINS"] or ()),
            admission(
                running.authenticator,
                copies.keeper.cluster,
                limits,
                copies.second_log.before_change,
                partial(free_for, store.engine, files.sessions.delegations),
            ),
            telling_refusals(ports.clock.monotonic_s, name_of),
        )

        async def end_what_waits(_: web.Application) -> None:
            blocks.orders.stop_waiting()
            running.exporters.stop_waiting()
            peers.lines.cut_all()
            copies.feed.stop()
            await files.sessions.close_connections()

        app.on_shutdown.append(end_what_waits)
        return app

    def rereads(self) -> Rereads:
        return self._credentials.rereads(self.read_secrets)

    def read_secrets(self) -> None:
        """Raises ConfigError."""
        self._trust.take_secret(self._credentials.read_secrets())

    async def run_while_serving(self) -> None:
        """Raises StartAgain where the metadata turns out to be out of date, or damaged; InputOutput where its disk
        fails."""
        self._listens.set()
        await self._keeper.ending.wait()


@asynccontextmanager
async def _open(given: Given, store: Store, peers: Peers, copies: Copies, blocks: Blocks) -> AsyncIterator[None]:
    """The metadata, and what goes on from before it is served."""
    shared, tasks, keeper, shipper = given.shared, given.tasks, copies.keeper, copies.shipper

    def note_end() -> None:
        if keeper.cluster.state is State.OPEN:
            store.guard.closing(keeper.cluster.epoch, store.engine.history.head.number)

    async with AsyncExitStack() as stack:
        stack.callback(copies.feed.close)
        if shared is None:
            stack.callback(store.engine.close)
            stack.callback(note_end)
        else:  # what it commits waits for the log, which works in this loop
            stack.push_async_callback(asyncio.to_thread, store.engine.close)
            stack.push_async_callback(shared.resign)
        connections = peers.session, peers.to_exporters, peers.lines
        for part in (*connections, keeper, shipper, blocks.writer, blocks.unsynced, tasks):
            stack.push_async_callback(part.close)
        try:
            await keeper.load()
        except DfsError as error:
            if store.guard.has_met_damage:  # the next start looks into that first
                raise StartAgain(str(error)) from error
            if given.may_answer():
                raise
            raise StartAgain(f"another namenode may lead the group: {error}") from error
        store.crashes.arm()
        shipper.begin()
        copies.backups.begin()
        tasks.spawn(keeper.run_until_open(), "opening")
        tasks.spawn(store.guard.watch(), "verification")
        tasks.spawn(copies.second_log.run(), "second log")
        yield


def _spawn(given: Given, cluster: Cluster, chore: Chore) -> None:
    async def when_open() -> None:
        if cluster.state is State.OPEN and given.may_answer():
            await chore.run_once()

    given.tasks.spawn(run_forever(when_open, chore.every_s, chore.name), chore.name)
