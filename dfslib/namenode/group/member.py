"""A namenode of a group: a process that takes part in the log, and serves the metadata while it leads.

    started ─► (the group forms, or was formed) ─► follows ─► (elected) ─► leads: all of a namenode, on the same folder
                                                      ▲                          │
                                                      └──── the process starts again, when another may lead ◄┘

Who follows answers, too: it passes on what it is asked (relay.py). Who was deposed begins anew as a process, since what
it has in memory may never have happened.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final, Protocol

from aiohttp import web
from prometheus_client import CONTENT_TYPE_LATEST

from dfslib.errors import NoSuchAddress, Unavailable
from dfslib.namenode.access.admission import Authenticator, name_of, shown_token
from dfslib.namenode.access.clients import Clients
from dfslib.namenode.access.cookies import log_out
from dfslib.namenode.access.credentials import Credentials
from dfslib.namenode.access.policy import Policy
from dfslib.namenode.access.root_key import open_root
from dfslib.namenode.cluster import Cluster
from dfslib.namenode.group.arrivals import within_lease
from dfslib.namenode.group.disk_watch import DiskWatch
from dfslib.namenode.group.handover import Handover
from dfslib.namenode.group.leading import Leadership
from dfslib.namenode.group.logged_store import LoggedStore
from dfslib.namenode.group.metrics import text_of_follower
from dfslib.namenode.group.relay import Relay, known_again
from dfslib.namenode.group.replica import StoreReplica
from dfslib.namenode.group.unled import Unled, answer_waiting
from dfslib.namenode.log.port import Deposed, Members, SharedLog
from dfslib.namenode.metadata.engine import DamagedMetadata
from dfslib.namenode.page.app import static_handler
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
from dfslib.wire import messages, routes
from dfslib.wire.group import GroupBody
from dfslib.wire.versions import Role

log = logging.getLogger("dfs.group")

_LINGER_S: Final = 0.05
"""Who has led tells the others so long to ask the next one. Of a change whose connection ends unread, they could not
know that it was not done. No longer: datanodes turn to the next one when their heartbeats here end."""
_OF_MEMBERS: Final = "/group/"
"""What they ask one another; most of it is handled once there is a log."""
_NO_PART: Final = "this namenode takes no part in its group yet"
_HELD: Final = frozenset(
    {
        routes.CLUSTER_HEARTBEAT,
        routes.CLUSTER_EXPORT,
        routes.CLUSTER_NAMENODES_TRANSFER,
        routes.CLUSTER_NAMENODES_REMOVE,
    }
)
"""No handover waits for these: there is always one that waits a second for something to say, and the last two ask for
the handover."""


class Leader(Protocol):
    """All of a namenode, as it runs where there is one alone."""

    def app(self) -> web.Application: ...

    async def run_while_serving(self) -> None: ...

    def read_secrets(self) -> None: ...


class Group(Protocol):
    """How a member comes to the log."""

    @property
    def has_log(self) -> bool:
        """Whether the log is in the folder of the store."""
        ...

    @property
    def members(self) -> Members:
        """Once it has joined."""
        ...

    async def open(self, folder: Path) -> None:
        """To be called first, while nobody has the store. Raises DfsError, OSError."""
        ...

    @property
    def handlers(self) -> Mapping[str, Handler]:
        """Of what the members ask of one another, by its path; there are more once it has joined."""
        ...

    @property
    def awaited(self) -> str:
        """Before it has joined: why the group does not begin, for people; "" where it is about to, or has."""
        ...

    async def join(self, replica: StoreReplica, handover: Handover) -> SharedLog:
        """Wait until there is a log in which the directory takes part, and open the replica. `handover`: for
        operators who have another one lead. Raises DfsError, OSError."""
        ...

    async def run(self) -> None:
        """What goes on beside the log. Raises DfsError, OSError."""
        ...


def _handler_of_page(request: web.Request) -> Handler | None:
    """Return the handler of a request that needs no leader, so that the web page can load and explain an outage."""
    return log_out if (request.method, request.path) == ("POST", routes.LOGOUT) else static_handler(request)


class GroupMember:
    """What server.py runs where there are several namenodes."""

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
        """`lead` makes the namenode that runs while this one leads."""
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
        self._unled: Unled | None = None
        """Once there is a log."""
        self._leader: Leader | None = None
        self._leads = asyncio.Event()
        self._root: Root | None = None
        names = HostNames(settings["DFS_ALLOWED_HOSTS"] or ())
        self._in_front = error_middleware(audit_refusals(ports.clock.monotonic_s, name_of)), guard(names, Origins(()))
        """Of what is for members, and for operators while nobody leads."""
        self._handover = Handover(settings["DFS_STOP_TIMEOUT"])
        self._disk_watch = DiskWatch(self._folder, self._handover, credentials.tls, ports)
        self._taking_part: asyncio.Task[None] | None = None
        """Ends after the namenode that commits to the log."""

    def app(self) -> web.Application:
        """Of who follows."""
        self._log = asyncio.get_running_loop().create_future()
        app = web.Application(middlewares=[errors_as_json])
        app.router.add_route("*", r"/{path:[\s\S]*}", self._answer, expect_handler=decide_later)
        app.on_response_prepare.append(self._part)
        app.on_shutdown.append(self._end_the_endless)
        app.cleanup_ctx.append(self._life)
        return app

    async def _end_the_endless(self, _: web.Application) -> None:
        """Else they were waited for as requests are, and nobody is answered meanwhile."""
        await self._relay.end_the_endless()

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
        await self._take_no_part()
        try:
            await asyncio.to_thread(self._replica.close)
        finally:
            await self._relay.close()

    async def run_while_serving(self) -> None:
        """Raises RestartProcess where another namenode may lead in the place of this one, or has to give it the
        metadata anew; InputOutput, OSError.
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
        self._taking_part.add_done_callback(lambda _: self._relay.hears_no_more())
        self._taking_part.add_done_callback(lambda _: self._handover.hurry(shared))
        self._log.set_result(shared)
        self._unled = self._answers_unled()
        watching = self._disk_watch.run(shared, self._group.members)
        beside = set(map(asyncio.create_task, (self._group.run(), self._run_leader(), self._check_replica(), watching)))
        running = {self._taking_part, *beside}
        try:
            while running:
                done, running = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                for task in sorted(done, key=lambda task: task is not self._taking_part):
                    await task
        except (Deposed, DamagedMetadata) as error:  # what was damaged is set aside, and the others have it
            is_graceful = isinstance(error, Deposed) and self._handover.is_leaving
            raise RestartProcess(str(error), is_graceful=is_graceful) from error
        finally:
            for task in beside:
                task.cancel()
            await asyncio.gather(*beside, return_exceptions=True)

    def _answers_unled(self) -> Unled:
        secret, demanded = self._credentials.secret, self._policy.needs_token
        root = open_root(self._folder, secret, self._ports.chance, self._ports.disk)
        clock = self._ports.clock
        store = LoggedStore(self._replica, self._group.members)
        clients = Clients(store, root, clock.wall_ns, demanded=demanded, has_secret=secret is not None)
        authenticator = Authenticator(self._policy, clients, Cluster(), None)
        return Unled(self._settings, self._group.members, store, self._leader_url, authenticator, clock)

    async def _check_replica(self) -> None:
        while True:
            await self._replica.check_when_doubted()

    async def _run_leader(self) -> None:
        await self._leads.wait()
        assert self._leader is not None
        await self._leader.run_while_serving()

    async def successor(self) -> web.Application:
        """The application of who leads; once it does."""
        shared = await asyncio.shield(self._log)
        await shared.until_leading()
        try:
            await self._replica.require_fit_to_lead()
        except DamagedMetadata as error:
            raise RestartProcess(str(error)) from error
        await asyncio.to_thread(self._replica.close)  # which waits for the disk, and the others for this one's beats
        self._leader = self._lead(Leadership(shared, self._group.members, self._disk_watch))
        app = self._leader.app()
        app.on_shutdown.append(self._end_the_endless)
        app.middlewares.insert(0, known_again(self._keys))
        app.middlewares.insert(0, self._first)
        self._leads.set()
        return app

    async def before_stop(self) -> None:
        """Another one leads before this one ends."""
        if self._log.done():
            async with self._handover.leaving():
                members = self._group.members.standing().namenodes
                self._handover.is_leaving = any(one.role == "follower" for one in members)  # else nobody is waited for
                await self._log.result().resign()
        if self._leader is None:  # else the connections of other members would be waited for
            await self._take_no_part()
        elif self._handover.is_leaving:
            await asyncio.sleep(_LINGER_S)

    async def _take_no_part(self) -> None:
        if self._taking_part is not None:
            self._taking_part.cancel()
            await asyncio.gather(self._taking_part, return_exceptions=True)

    def rereads(self) -> Rereads:
        """Asked for before it is known who leads."""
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
        if request.path.startswith(_OF_MEMBERS):  # who leads is not meant, and an election may wait for it
            if self._log.done():
                raise NoSuchAddress("this namenode knows no such question of another one", request.path)
            raise Unavailable(_NO_PART)
        if request.path == routes.HEALTHZ:
            if routes.READY in request.query:
                self._require_ready()
            answer = answer_json(messages.HealthBody("ok"))
            if routes.ROOM in request.query:
                answer.headers[routes.HEADER_ROOM] = str(await self._disk_watch.told_room())
            return answer
        if (of_page := _handler_of_page(request)) is not None:
            return await self._guarded(request, of_page)
        if request.path == routes.METRICS:
            return await self._guarded(request, self._metrics)
        asks_status = (request.method, request.path) == ("GET", routes.CLUSTER)
        if self._unled is None and self._group.awaited and asks_status and self._needs_no_token(request):
            return await self._guarded(request, self._tell_awaited)
        if self._unled is not None and await self._unled.is_asked(request):
            return await self._guarded(request, self._unled.answer)
        if not self._log.done():
            return await self._relay.handle(request, f"{_NO_PART}, and its log says why")
        return await self._relay.handle(request)

    def _needs_no_token(self, request: web.Request) -> bool:
        """Whether a request is trusted without the tokens, which are unknown until this member has joined."""
        secret, now_s = self._credentials.secret, self._ports.clock.wall_ns() / 1e9
        if self._policy.is_local(request) or self._policy.needs_token is False:
            return True
        return secret is not None and is_of_operator(secret, shown_token(request), now_s)

    async def _metrics(self, request: web.Request) -> web.Response:
        if not self._needs_no_token(request):
            if self._unled is None or self._leader is not None:  # this member's store is not open
                raise Unavailable(_NO_PART)
            self._unled.admit(request)
        text = text_of_follower(self._group.members.standing() if self._log.done() else GroupBody())
        return web.Response(body=text, headers={"Content-Type": CONTENT_TYPE_LATEST})

    async def _tell_awaited(self, _: web.Request) -> web.Response:
        uptime_s = self._ports.clock.monotonic_s() - self._started_s
        return answer_waiting(self._settings, uptime_s, f"the group has not begun: {self._group.awaited}", GroupBody())

    async def _guarded(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        for middleware in reversed(self._in_front):
            handler = partial(middleware, handler=handler)
        return await handler(request)

    async def _part(self, _: web.Request, response: web.StreamResponse) -> None:
        """Once this one leads, connections of before have to end: those that are made anew are the leader's."""
        if self._leader is not None and response.status != 101:
            response.force_close()
            response.headers["Connection"] = "close"

    def _require_ready(self) -> None:
        """Whether another one can be stopped, and this one takes its part. Raises Unavailable."""
        if not self._log.done():
            raise Unavailable(_NO_PART)
        namenodes = self._group.members.standing().namenodes
        if self._leader_url() is None:
            raise Unavailable("no namenode of the group leads")
        if any(one.role == "learner" and one.index is not None for one in namenodes):
            raise Unavailable("this namenode has not caught up with the group yet")

    @property
    def _first(self) -> Any:
        """The middleware of who leads: what is for members, and what another one has to answer by now."""

        @web.middleware
        async def first(request: web.Request, handler: Handler) -> web.StreamResponse:
            if request.path in self._group.handlers:
                return await self._answer(request)
            if self._handover.is_leaving and request.path == routes.HEALTHZ and routes.READY in request.query:
                return error_response(Unavailable("this namenode has another one lead, and begins anew"))
            if _handler_of_page(request) is not None:
                return await handler(request)
            await self._handover.admit(request)
            if (self._handover.is_leaving or not self._log.result().may_answer) and request.path != routes.HEALTHZ:
                return await errors_as_json(request, self._relay.handle)
            # Sessions and streams of events go on asking, and so need the lease each time.
            with within_lease() if request.path.startswith(routes.FS) else contextlib.nullcontext():
                if request.method in routes.SAFE_METHODS or request.path in _HELD:
                    return await handler(request)
                with self._handover.change():
                    return await handler(request)

        return first

    def _leader_url(self) -> str | None:
        return self._log.result().leader_url if self._log.done() else None

    def _keys(self) -> Sequence[bytes]:
        """To be asked for once there is a log: a member may have been given them with its invitation."""
        if self._root is None:
            self._root = open_root(self._folder, self._credentials.secret, self._ports.chance, self._ports.disk)
        return self._root.of_namenodes()
