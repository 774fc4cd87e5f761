"""The process of a namenode in a group. It takes part in the log, and serves the metadata while it leads.

    start ─► the group forms ─► follower ─► (elected) ─► leader: a full namenode on the same folder
                                   ▲                        │
                                   └── the process restarts when it is deposed

A follower relays requests to the leader (relay.py). A deposed leader restarts, because its memory may hold changes that
were never committed.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, Final, Protocol

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST

from dfslib.errors import NoSuchAddress, Unavailable
from dfslib.namenode.access.admission import Authenticator, sender_of, shown_token
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.cookies import log_out
from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.access.root_key import open_root
from dfslib.namenode.api.page.app import static_handler
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.history.space.own_disk import steps_left
from dfslib.namenode.replication.group.arrivals import within_lease
from dfslib.namenode.replication.group.disk_watch import DiskWatch
from dfslib.namenode.replication.group.handover import Handover
from dfslib.namenode.replication.group.leaderless import Leaderless, LoggedStore, answer_waiting
from dfslib.namenode.replication.group.leading import Leadership
from dfslib.namenode.replication.group.members import Members
from dfslib.namenode.replication.group.metrics import text_of_follower
from dfslib.namenode.replication.group.relay import Relay, restore_client_address
from dfslib.namenode.replication.group.replica import StoreReplica
from dfslib.namenode.replication.log.port import Deposed
from dfslib.namenode.replication.log.shared import SharedLog
from dfslib.runtime.hangup import Rereads
from dfslib.runtime.ports import Ports
from dfslib.runtime.serving import RestartProcess
from dfslib.security.keys import Root
from dfslib.security.tokens import is_of_operator
from dfslib.transfer.answers import answer_json
from dfslib.transfer.browsers import HostNames, guard
from dfslib.transfer.cors import Origins
from dfslib.transfer.http_errors import Handler, error_middleware, error_response, errors_as_json
from dfslib.transfer.refusals import audit_refusals
from dfslib.transfer.routing import decide_later
from dfslib.tree.transactions.engine import DamagedMetadata
from dfslib.wire import messages, routes
from dfslib.wire.group import GroupBody
from dfslib.wire.versions import Role

log = logging.getLogger("dfs.group")

_LINGER_S: Final = 0.05
"""How long a deposed leader keeps redirecting requests. If it closed a connection unread, the sender could not know
that its change was not applied. It is short, because datanodes move on only when their heartbeats here end.
"""
_MEMBER_ROUTES: Final = "/group/"
"""The prefix of the routes between members. Most of them exist only once there is a log."""
_NOT_JOINED: Final = "this namenode has not joined its group yet"
_NOT_AWAITED: Final = frozenset(
    {
        routes.CLUSTER_HEARTBEAT,
        routes.CLUSTER_EXPORT,
        routes.CLUSTER_NAMENODES_TRANSFER,
        routes.CLUSTER_NAMENODES_REMOVE,
    }
)
"""A handover does not wait for these. The first two are long polls, and the last two request the handover."""


class Leader(Protocol):
    """The full namenode that a member runs while it is the leader. A single namenode uses the same implementation."""

    def app(self) -> web.Application: ...

    async def run_while_serving(self) -> None: ...

    def read_secrets(self) -> None: ...


class Group(Protocol):
    """The interface to a namenode group and its shared log, which is replicated by Raft or stored in a database."""

    @property
    def has_log(self) -> bool:
        """Whether the group's log is stored locally, in the same folder as the metadata store."""
        ...

    @property
    def members(self) -> Members:
        """The group's membership. Available after `join`."""
        ...

    async def open(self, folder: Path) -> None:
        """Prepare the folder. Call this first, before the store is opened. Raises DfsError or OSError."""
        ...

    @property
    def handlers(self) -> Mapping[str, Handler]:
        """The handlers of requests between members, by path. `join` adds more."""
        ...

    @property
    def awaited(self) -> str:
        """Why the group has not formed, for operators. Empty if it has, or is about to."""
        ...

    async def join(self, replica: StoreReplica, handover: Handover) -> SharedLog:
        """Wait until this namenode is a member of the group, open the replica, and return the shared log.

        `handover` is used when an operator transfers leadership. Raises DfsError or OSError.
        """
        ...

    async def run(self) -> None:
        """Run the group's background tasks. Raises DfsError or OSError."""
        ...


def _handler_of_page(request: web.Request) -> Handler | None:
    """Return the handler of a request that needs no leader, so that the web page can load and explain an outage."""
    return log_out if (request.method, request.path) == ("POST", routes.LOGOUT) else static_handler(request)


class GroupMember:
    """The server of a namenode in a group: it starts as a follower, and runs the full namenode once elected."""

    role: ClassVar[Role] = Role.NAMENODE
    event_loop: ClassVar[str] = "uvloop"

    def __init__(
        self,
        settings: Mapping[str, Any],
        credentials: Credentials,
        group: Group,
        lead: Callable[[Leadership], Leader],
        ports: Ports,
    ) -> None:
        """Create a follower. `lead` is called to create the full namenode when this member becomes the leader."""
        self._settings = settings
        self._policy = Policy.of(settings)
        self.extra_ports = self._policy.extra_ports
        self._group = group
        self._lead = lead
        self._ports = ports
        self._credentials = credentials
        self._started_s = ports.clock.monotonic_s()
        self._log: asyncio.Future[SharedLog]
        self._folder: Path = settings["DFS_DB_PATH"]
        self._replica: StoreReplica
        self._relay: Relay
        self._leaderless: Leaderless | None = None
        """Set once there is a log."""
        self._leader: Leader | None = None
        self._leads = asyncio.Event()
        self._root: Root | None = None
        names = HostNames(settings["DFS_ALLOWED_HOSTS"] or ())
        self._guarded = error_middleware(
            audit_refusals(ports.clock.monotonic_s, sender_of), guard=guard(names, Origins(()))
        )
        """The middleware of the requests that this class answers itself."""
        self._handover = Handover(settings["DFS_STOP_TIMEOUT"])
        self._disk_watch = DiskWatch(self._folder, self._handover, credentials.tls, ports)
        self._taking_part: asyncio.Task[None] | None = None
        """Runs the log. It must outlive the namenode that commits to it."""

    def app(self) -> web.Application:
        """Return the follower's application."""
        self._log = asyncio.get_running_loop().create_future()
        app = web.Application(middlewares=[errors_as_json])
        app.router.add_route("*", r"/{path:[\s\S]*}", self._answer, expect_handler=decide_later)
        app.on_response_prepare.append(self._close_follower_connection)
        app.on_shutdown.append(self._close_streams)
        app.cleanup_ctx.append(self._life)
        return app

    async def _close_streams(self, _: web.Application) -> None:
        """Close relayed streams, which would otherwise delay the shutdown while no request is answered."""
        await self._relay.close_streams()

    async def _life(self, _: web.Application) -> AsyncIterator[None]:
        await self._group.open(self._folder)
        self._replica = StoreReplica(
            self._folder, self._ports.clock.wall_ns, self._ports.disk, self._ports.executor, has_log=self._group.has_log
        )
        self._relay = Relay(
            self._leader_url,
            lambda: self._keys()[0],
            self._credentials.tls,
            self._settings["DFS_BODY_TIMEOUT"],
            self._policy.is_on_join_port,
        )
        yield
        await self._leave_log()
        try:
            await asyncio.to_thread(self._replica.close)
        finally:
            await self._relay.close()

    async def run_while_serving(self) -> None:
        """Join the group and run its log and background tasks until the process stops.

        Raises RestartProcess if this namenode is deposed or its store was quarantined, InputOutput or OSError.
        """
        try:
            await self._take_part()
        except RestartProcess as again:
            if again.is_graceful:
                await asyncio.sleep(_LINGER_S)
            raise

    async def _take_part(self) -> None:
        shared = await self._group.join(self._replica, self._handover)
        self._taking_part = asyncio.create_task(shared.run(), name="group")
        self._taking_part.add_done_callback(lambda _: self._relay.stop_waiting())
        self._taking_part.add_done_callback(lambda _: self._handover.hurry(shared))
        self._log.set_result(shared)
        self._leaderless = self._make_leaderless()
        watching = self._disk_watch.run(shared, self._group.members)
        background = set(
            map(asyncio.create_task, (self._group.run(), self._run_leader(), self._check_replica(), watching))
        )
        running = {self._taking_part, *background}
        try:
            while running:
                done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for task in sorted(done, key=lambda task: task is not self._taking_part):
                    await task
        except (Deposed, DamagedMetadata) as error:  # a damaged store is already quarantined, and the log refills it
            is_graceful = isinstance(error, Deposed) and self._handover.is_leaving
            raise RestartProcess(str(error), is_graceful=is_graceful) from error
        finally:
            for task in background:
                task.cancel()
            await asyncio.gather(*background, return_exceptions=True)

    def _make_leaderless(self) -> Leaderless:
        secret, demanded = self._credentials.secret, self._policy.needs_token
        root = open_root(self._folder, secret, self._ports.chance, self._ports.disk)
        clock = self._ports.clock
        store = LoggedStore(self._replica, self._group.members)
        clients = Clients(store, root, clock.wall_ns, demanded=demanded, has_secret=secret is not None)
        authenticator = Authenticator(self._policy, clients, Cluster(), None)
        return Leaderless(self._settings, self._group.members, store, self._leader_url, authenticator, clock)

    async def _check_replica(self) -> None:
        while True:
            await self._replica.check_when_doubted()

    async def _run_leader(self) -> None:
        await self._leads.wait()
        assert self._leader is not None
        await self._leader.run_while_serving()

    async def successor(self) -> web.Application:
        """Wait until this member leads, and return the leader's application."""
        shared = await asyncio.shield(self._log)
        await shared.until_leading()
        try:
            await self._replica.require_fit_to_lead()
        except DamagedMetadata as error:
            raise RestartProcess(str(error)) from error
        await asyncio.to_thread(self._replica.close)  # it waits for the disk, and heartbeats must go on
        self._leader = self._lead(Leadership(shared, self._group.members, self._disk_watch, self._replica.hand_over))
        app = self._leader.app()
        app.on_shutdown.append(self._close_streams)
        app.middlewares.insert(0, restore_client_address(self._keys))
        app.middlewares.insert(0, self._leader_middleware)
        self._leads.set()
        return app

    async def before_stop(self) -> None:
        """Hand over leadership before the process stops."""
        if self._log.done():
            async with self._handover.leaving():
                members = self._group.members.status().namenodes
                # else there is no successor to wait for
                self._handover.is_leaving = any(one.role == "follower" for one in members)
                await self._log.result().resign()
        if self._leader is None:  # or the shutdown would wait for the other members' connections
            await self._leave_log()
        elif self._handover.is_leaving:
            await asyncio.sleep(_LINGER_S)

    async def _leave_log(self) -> None:
        if self._taking_part is not None:
            self._taking_part.cancel()
            await asyncio.gather(self._taking_part, return_exceptions=True)

    def rereads(self) -> Rereads:
        """Return the callbacks that reload credentials on SIGHUP. They work whether or not this member leads later."""
        return self._credentials.rereads(self._read_secrets)

    def _read_secrets(self) -> None:
        if self._leader is not None:
            self._leader.read_secrets()
        elif self._credentials.secret is not None:
            self._credentials.secret.keys = tuple(self._credentials.read_secrets())

    # -------------------------------------------------------------------------------------------- answering

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        if (own := self._group.handlers.get(request.path)) is not None:
            return await self._guarded(request, own)
        if request.path.startswith(_MEMBER_ROUTES):  # never relayed: an election may be waiting for the answer
            if self._log.done():
                raise NoSuchAddress("this namenode has no such route for group members", request.path)
            raise Unavailable(_NOT_JOINED)
        if request.path == routes.HEALTHZ:
            if routes.READY in request.query:
                self._require_ready()
            answer = answer_json(messages.HealthBody("ok"))
            with contextlib.suppress(OSError):  # the leader then keeps the last figure
                answer.headers[routes.HEADER_HISTORY_SPACE] = str(steps_left(self._ports.disk.space(self._folder)))
            if routes.ROOM in request.query:
                answer.headers[routes.HEADER_ROOM] = str(await self._disk_watch.reported_free_bytes())
            return answer
        if (of_page := _handler_of_page(request)) is not None:
            return await self._guarded(request, of_page)
        if request.path == routes.METRICS:
            return await self._guarded(request, self._metrics)
        asks_status = (request.method, request.path) == ("GET", routes.CLUSTER)
        if self._leaderless is None and self._group.awaited and asks_status and self._needs_no_token(request):
            return await self._guarded(request, self._answer_unformed)
        if self._leaderless is not None and await self._leaderless.is_asked(request):
            return await self._guarded(request, self._leaderless.answer)
        if not self._log.done():
            return await self._relay.handle(request, f"{_NOT_JOINED}: see its log for the reason")
        return await self._relay.handle(request)

    def _needs_no_token(self, request: web.Request) -> bool:
        """Return whether a request is authorized without the stored tokens, which are unreadable before joining."""
        secret, now_s = self._credentials.secret, self._ports.clock.wall_ns() / 1e9
        if self._policy.is_local(request) or self._policy.needs_token is False:
            return True
        return secret is not None and is_of_operator(secret, shown_token(request), now_s)

    async def _metrics(self, request: web.Request) -> web.Response:
        if not self._needs_no_token(request):
            if self._leaderless is None or self._leader is not None:  # this member's store is not open
                raise Unavailable(_NOT_JOINED)
            self._leaderless.admit(request)
        text = text_of_follower(self._group.members.status() if self._log.done() else GroupBody())
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE_LATEST})

    async def _answer_unformed(self, _: web.Request) -> web.Response:
        uptime_s = self._ports.clock.monotonic_s() - self._started_s
        return answer_waiting(
            self._settings, uptime_s, f"the group has not formed yet: {self._group.awaited}", GroupBody()
        )

    async def _close_follower_connection(self, _: web.Request, response: web.StreamResponse) -> None:
        """Close the follower's connections once this member leads, so that clients reconnect to the leader's app."""
        if self._leader is not None and response.status != 101:
            response.force_close()
            response.headers["Connection"] = "close"

    def _require_ready(self) -> None:
        """Check readiness: raise Unavailable unless this namenode follows a leader and has caught up.

        Once it is ready, another namenode can be stopped safely.
        """
        if not self._log.done():
            raise Unavailable(_NOT_JOINED)
        namenodes = self._group.members.status().namenodes
        if self._leader_url() is None:
            raise Unavailable("the group has no leader")
        if any(one.role == "learner" and one.index is not None for one in namenodes):
            raise Unavailable("this namenode has not caught up with the group yet")

    @property
    def _leader_middleware(self) -> Any:
        """The leader's first middleware. It serves other members, and relays requests while it has no lease."""

        @web.middleware
        async def first(request: web.Request, handler: Handler) -> web.StreamResponse:
            if request.path in self._group.handlers:
                return await self._answer(request)
            if self._handover.is_leaving and request.path == routes.HEALTHZ and routes.READY in request.query:
                return error_response(Unavailable("this namenode is handing over leadership, and will restart"))
            if _handler_of_page(request) is not None:
                return await handler(request)
            await self._handover.admit(request)
            if (self._handover.is_leaving or not self._log.result().may_answer) and request.path != routes.HEALTHZ:
                return await errors_as_json(request, self._relay.handle)
            # Sessions and event streams read repeatedly, so they need the lease each time.
            with within_lease() if request.path.startswith(routes.FS) else contextlib.nullcontext():
                if request.method in routes.SAFE_METHODS or request.path in _NOT_AWAITED:
                    return await handler(request)
                with self._handover.change():
                    return await handler(request)

        return first

    def _leader_url(self) -> str | None:
        return self._log.result().leader_url if self._log.done() else None

    def _keys(self) -> Sequence[bytes]:
        """Return the group's keys. Call this only after joining, because an invitation may bring them."""
        if self._root is None:
            self._root = open_root(self._folder, self._credentials.secret, self._ports.chance, self._ports.disk)
        return self._root.of_namenodes()
