"""Serves a mount's WebSocket (`GET /session`), and the routes that list and evict mounts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from aiohttp import WSMsgType, web
from msgspec.structs import replace

from dfslib.errors import (
    AccessDenied,
    DfsError,
    InputOutput,
    InvalidArgument,
    NoToken,
    NotPermitted,
    RightsChanged,
    Stale,
    TooManyLocks,
    Unavailable,
)
from dfslib.model import NAME_MAX, InodeId, Rights
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.cluster.identity import Cluster
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.locking.waits import UNLOCK
from dfslib.namenode.sessions.mounts import mounts_of
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions, seen_by
from dfslib.namenode.sessions.volumes import Volumes
from dfslib.runtime.audit import ANONYMOUS, audit
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.security.tokens import read_token
from dfslib.transfer.answers import answer_json
from dfslib.tree.transactions.engine import Undecided
from dfslib.wire import routes
from dfslib.wire.answers import attrs_in
from dfslib.wire.api import allowed
from dfslib.wire.changes import Changes
from dfslib.wire.leases import LEASE_S
from dfslib.wire.objects import Caller, Found, Listing, Parts, Uploads
from dfslib.wire.params import Params
from dfslib.wire.session import (
    FRAME_MAX,
    Allocate,
    Answer,
    CancelLock,
    Close,
    Entries,
    Failure,
    Follow,
    ForClient,
    GetLock,
    Goodbye,
    Hello,
    Layout,
    Open,
    Request,
    SetLock,
    Transferred,
    Welcome,
    decode_greeting,
    decode_hello,
    decode_request,
    refuse_unknown,
)
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import Role, require_protocol
from dfslib.wire.volumes import KeepAlive
from dfslib.wire.webdav import Described

log = logging.getLogger("dfs.sessions")

_NOT_IDEMPOTENT: Final = frozenset({Open, Close, Allocate})
"""Requests that need no transaction but are not idempotent, so their answers are kept for retries."""
_READ_AGAIN: Final = frozenset({Layout, Entries, Changes, Described, Found, Listing, Parts, Uploads})
"""Results that a retry reads again. Keeping them could evict answers that cannot be reproduced."""
_HEARTBEAT_S: Final = 10.0
_KEEPALIVE_S: Final = 1.0
"""How often to send a pong while not reading. A mount drops its connection and caches after seconds of silence."""
_HELLO_S: Final = 10.0
_LAST_FRAMES_S: Final = 1.0
_MOUNTS_MAX: Final = 10_000


class SessionRoutes:
    def __init__(
        self,
        sessions: Sessions,
        requests: Requests,
        volumes: Volumes,
        cluster: Cluster,
        tasks: Tasks,
        limits: Limits,
        may_answer: Callable[[], bool] = lambda: True,
        clock: Clock | None = None,
        count: Callable[[Session, int, int, int], None] = lambda session, requests, read_bytes, written_bytes: None,
    ) -> None:
        """Create the routes for mount sessions.

        `may_answer` returns whether this namenode is certainly the leader. `clock` is used to measure the mounts' clock
        skew.
        """
        self._clock = clock
        self._may_answer = may_answer
        self._sessions = sessions
        self._requests = requests
        self._volumes = volumes
        self._cluster = cluster
        self._tasks = tasks
        self._limits = limits
        self._count = count

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get(routes.SESSION, self.session),
            web.get(routes.CLUSTER_MOUNTS, self.mounts),
            web.post(routes.CLUSTER_EVICT, self.evict),
        ]

    async def evict(self, request: web.Request) -> web.Response:
        params = Params(request.rel_url.raw_query_string, allowed("POST", routes.CLUSTER_EVICT))
        await self._sessions.evict_named(params.required("mount").decode("utf-8", "replace"))
        return answer_json(mounts_of(self._sessions, None))

    async def mounts(self, request: web.Request) -> web.Response:
        params = Params(request.rel_url.raw_query_string, allowed("GET", routes.CLUSTER_MOUNTS))
        return answer_json(mounts_of(self._sessions, params.number("limit", 1, _MOUNTS_MAX)))

    async def session(self, request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse(heartbeat=_HEARTBEAT_S, max_msg_size=FRAME_MAX, compress=False)
        if not socket.can_prepare(request).ok:
            raise InvalidArgument("this route needs a WebSocket connection")
        await socket.prepare(request)
        connection = Connection(socket)
        sending = asyncio.create_task(connection.run(), name="session sending")
        try:
            await self._greet_and_serve(socket, connection, request)
        finally:
            connection.finish()
            await asyncio.wait([sending], timeout=_LAST_FRAMES_S)
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)
            await socket.close()
        return socket

    async def _greet_and_serve(
        self, socket: web.WebSocketResponse, connection: Connection, request: web.Request
    ) -> None:
        try:
            session = await self._greet(socket, connection, request)
        except DfsError as error:
            connection.send(Failure(-1, error.code, error.message))
            return
        except TimeoutError:
            return
        try:  # in a task of its own, so that a message does not resume every middleware around this handler
            await asyncio.create_task(self._serve(session, socket, connection), name="session reading")
        finally:
            self._sessions.disconnected(session, connection)

    async def _greet(self, socket: web.WebSocketResponse, connection: Connection, request: web.Request) -> Session:
        """Receive the mount's greeting, and begin or resume its session.

        Raises Stale, VersionMismatch, InvalidArgument, LimitReached, TimeoutError, and the errors of `JoinVolume`.
        """
        who, payer = principal_of(request), payer_of(request)
        async with asyncio.timeout(_HELLO_S):
            message = await socket.receive()
        if message.type is not WSMsgType.BINARY:
            raise InvalidArgument("a session must begin with a binary frame")
        hello = _decode_hello(message.data)
        for dead in hello.dead:
            with suppress(Stale, Unavailable):  # it has ended, or is about to
                await self._sessions.end(self._sessions.resume(dead))
        if hello.session:
            if hello.volume is not None:
                self._volumes.check_resume(hello.session, hello.volume, who)
            session = self._sessions.resume(hello.session)
            if who.is_bound and session.opens and session.who.bounds != who.bounds:
                raise Stale("cannot resume the session: it has files open under a token with a different scope")
            if (old := session.connection) is not None:
                self._sessions.disconnected(session, old)
                self._tasks.spawn(old.close(), "close old connection")
        else:
            with self._limits.beginning(payer, (one.payer for one in self._sessions.all())):
                if hello.volume is None:
                    session = await self._sessions.begin(hello.name, is_gateway=bool(who.gateway))
                else:
                    session = await self._volumes.begin(hello.name, hello.volume, who, request.remote or "")
                session.payer = payer
        if session.use is not None and not session.use.writes:
            who = replace(who, rights=Rights.READ)
        session.version = hello.version
        self._note_time(session, hello.time_ms)
        session.who, session.payer, session.address = who, payer, request.remote or ""
        session.leases.may_read, session.leases.scope = who.user is None and not who.gateway, who.scope
        restarted, update = session.known_before, self._sessions.send_nodes()
        connection.send(
            Welcome(
                session.id,
                self._cluster.id,
                self._sessions.grace_s,
                seen_by(who, update.nodes),
                restarted,
                who.rights,
                LEASE_S if session.leases.may_read else 0.0,
                update.reserve,
                None if session.use is None else self._volumes.joined(session.use),
                who.is_member,
            )
        )
        self._sessions.connected(session, connection)
        log.info(event("session connected", mount=session.name, restarted=restarted))
        return session

    async def _serve(self, session: Session, socket: web.WebSocketResponse, connection: Connection) -> None:
        while True:
            message = await socket.receive()
            if message.type is not WSMsgType.BINARY or session.connection is not connection:
                return  # after reconnecting, the mount resends its unanswered requests in order
            try:
                request = decode_request(message.data)
            except UNDECODABLE as error:
                if (refusal := refuse_unknown(message.data)) is not None:
                    self._sessions.leases.renew(session)  # the mount counts its leases from every answered request
                    if not self._disconnect_unless_leader(session):
                        session.send(refusal)
                    await self._pause(session, socket, connection, self._limits.slow(session.payer))
                    continue
                session.send(Failure(-1, InvalidArgument.code, f"invalid session frame: {error}"))
                return
            if session.use is not None:
                self._sessions.note_message(session)
            if type(request.operation) is KeepAlive:
                continue
            self._sessions.leases.renew(session)
            self._note_time(session, request.time_ms)
            if isinstance(request.operation, Goodbye):
                session.leaves_volume = session.has_said_goodbye = True
                self._sessions.disconnected(session, connection)
                await self._sessions.end(session)
                connection.send(Answer(request.seq, self._requests.done))
                return
            if isinstance(report := request.operation, Transferred):
                self._count(session, 0, report.read_bytes, report.written_bytes)
            else:
                self._count(session, 1, 0, 0)
                self._handle(session, request)
            delay_s = self._limits.slow(session.payer)
            if delay_s > 0 or session.is_full or connection.is_backlogged:
                try:
                    await self._pause(session, socket, connection, delay_s)
                except ConnectionError:
                    return
            await asyncio.sleep(0)  # let other clients run between buffered requests

    async def _pause(
        self, session: Session, socket: web.WebSocketResponse, connection: Connection, delay_s: float
    ) -> None:
        """Wait until the mount has read its answers, is within its rate limit, and has few changes running."""
        await connection.until_read()
        session.throttle(delay_s)
        while not await session.wait_for_capacity(_KEEPALIVE_S):
            self._sessions.note_message(session)  # its messages are not being read
            await socket.pong()  # the mount's pings are queued behind its unread requests

    def _note_time(self, session: Session, time_ms: int) -> None:
        if time_ms and self._clock is not None:
            session.clock.add(time_ms, self._clock.wall_ns(), self._clock.monotonic_s())

    def _handle(self, session: Session, request: Request) -> None:
        if self._disconnect_unless_leader(session):
            return
        session.forget_answers(request.done_below)
        if session.recovering and not _is_reclaim(request):
            self._sessions.reclaimed(session)
        seq = request.seq
        if session.answer_again(seq) or seq in session.running:
            return
        if others := self._requests.blocking_directories(session, request.operation):
            self._postpone(session, request, others)
            return
        if isinstance(request.operation, CancelLock):
            if request.operation.seq in session.running:
                self._sessions.locks.cancel(session.id, request.operation.seq)
            session.send(Answer(seq, self._requests.done))
            return
        try:
            result = self._requests.look(session, request.operation)
        except DfsError as error:
            _audit_refusal(session, request, error)
            if isinstance(error, RightsChanged) and not session.who.gateway:
                _reconnect(session)
            elif not self._disconnect_unless_leader(session):
                session.send(Failure(seq, error.code, error.message))
            return
        if result is not None:
            directories = (attr.ino for attr in attrs_in(result) if attr.is_dir)
            if others := self._sessions.leases.held_by_others(session, directories):
                self._postpone(session, request, others)
                return
            answer = Answer(seq, result)
            if type(request.operation) in _NOT_IDEMPOTENT:
                session.answer(answer)
            else:
                session.send(answer)
            return
        waits = _may_wait(request)
        if waits and not session.may_ask_for_locks:
            session.answer(Failure(seq, TooManyLocks.code))
            return
        session.start(seq, self._change(session, request), is_lock_request=waits)

    def _postpone(self, session: Session, request: Request, directories: list[InodeId]) -> None:
        """Postpone a request until other mounts have flushed and returned these directories."""
        session.start(request.seq, self._handle_after_recall(session, request, directories))

    async def _handle_after_recall(self, session: Session, request: Request, directories: list[InodeId]) -> None:
        try:
            with suppress(Unavailable):  # `_handle` then leaves it to the next namenode
                await self._sessions.leases.recall_directories(directories, session)
        finally:
            session.finished(request.seq)
        self._handle(session, request)

    async def _change(self, session: Session, request: Request) -> None:
        seq = request.seq
        try:
            result = await self._requests.change(session, seq, request.operation)
            is_read = type(result) in _READ_AGAIN
            (session.send if is_read else session.answer)(Answer(seq, result))
        except Undecided:  # with no answer, the mount retries under the same number, so it is applied once
            if session.connection is not None:
                session.connection.abort(b"this namenode can no longer commit")
        except DfsError as error:
            _audit_refusal(session, request, error)
            if isinstance(error, RightsChanged) and not session.who.gateway:
                _reconnect(session)
            elif isinstance(error, NoToken) and isinstance(request.operation, Follow):
                if session.connection is not None:  # the mount keeps its changes, and flushes them with a new token
                    session.connection.abort(b"the token is no longer valid")
            elif not self._disconnect_unless_leader(session):
                session.answer(Failure(seq, error.code, error.message))
        except Exception as error:
            log.exception(event("request failed unexpectedly", mount=session.name, operation=request.operation))
            text = f"unexpected {type(error).__name__}: see the namenode's log"
            session.answer(Failure(seq, InputOutput.code, text))
        finally:
            session.finished(seq)

    def _disconnect_unless_leader(self, session: Session) -> bool:
        """Close the connection and return True if this namenode is stopping or may no longer be the leader.

        The mount then retries at the next leader, which knows whether the request was applied. An answer from here
        would renew the mount's leases on data that the next leader may have changed.
        """
        if self._may_answer() and not self._sessions.leases.is_stopping:
            return False
        if session.connection is not None:
            session.connection.abort(b"this namenode has stopped serving")
        return True


def _reconnect(session: Session) -> None:
    """Make a mount reconnect. It drops its caches, and sends its unanswered requests again with its new rights."""
    if session.connection is not None:
        session.connection.abort(b"the user's rights have changed")


def _may_wait(request: Request) -> bool:
    """Return whether the request may block until a later request of the same mount releases it."""
    operation = request.operation
    return isinstance(operation, GetLock) or (isinstance(operation, SetLock) and operation.kind != UNLOCK)


def _is_reclaim(request: Request) -> bool:
    """Return whether the request may reclaim a file or lock from before the namenode started."""
    operation = request.operation
    return isinstance(operation, Open) or (isinstance(operation, SetLock) and operation.reclaim)


def _claimed_id(caller: Caller) -> str:
    """Return the id of the key or token that a gateway's client has presented, which may be invalid."""
    token = read_token(caller.token) if caller.token else None
    return caller.key if token is None else token.id


def _audit_refusal(session: Session, request: Request, error: DfsError) -> None:
    """Write a refused request to the audit log. Files are identified by inode number, as in the request."""
    if isinstance(error, AccessDenied | NoToken | NotPermitted):
        operation = request.operation
        line = event(
            "refused",
            who=(_claimed_id(operation.caller) if isinstance(operation, ForClient) else session.who.token) or ANONYMOUS,
            operation=type(operation.call if isinstance(operation, ForClient) else operation).__name__,
            inode=getattr(operation, "parent", getattr(operation, "ino", "")),
            name=repr(getattr(operation, "name", b"")[:NAME_MAX])[2:-1],
            mount=session.name,
            address=session.address,
            request=request.seq,
            reason=error,
        )
        audit.info(line)


def _decode_hello(data: bytes) -> Hello:
    try:
        require_protocol(Role.MOUNT, decode_greeting(data).protocol, "")
        return decode_hello(data)
    except UNDECODABLE as error:
        raise InvalidArgument(f"invalid session greeting: {error}") from None
