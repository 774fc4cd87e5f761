"""`GET /session`: the WebSocket of a mount, from its first frame to its last. `GET /cluster/mounts`: who has one."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Final

from aiohttp import WSMsgType, web

from dfslib.errors import (
    AccessDenied,
    DfsError,
    InputOutput,
    InvalidArgument,
    NoToken,
    NotPermitted,
    Stale,
    TooManyLocks,
    Unavailable,
)
from dfslib.model import NAME_MAX, InodeId
from dfslib.namenode.access.admission import payer_of, principal_of
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.cluster import Cluster
from dfslib.namenode.metadata.engine import Undecided
from dfslib.namenode.sessions.connection import Connection
from dfslib.namenode.sessions.locking.waits import UNLOCK
from dfslib.namenode.sessions.mounts import mounts_of
from dfslib.namenode.sessions.requests import Requests
from dfslib.namenode.sessions.session import LEAVE_S, Session
from dfslib.namenode.sessions.table import Sessions, seen_by
from dfslib.runtime.audit import ANONYMOUS, audit
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.transfer.answers import answer_json
from dfslib.wire import routes
from dfslib.wire.answers import attrs_in
from dfslib.wire.api import allowed
from dfslib.wire.params import Params
from dfslib.wire.session import (
    FRAME_MAX,
    Allocate,
    Answer,
    CancelLock,
    Close,
    Failure,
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
)
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import Role, require_protocol

log = logging.getLogger("dfs.sessions")

_COUNTED: Final = frozenset({Open, Close, Allocate})
"""Need no transaction, but must not be done twice."""
_HEARTBEAT_S: Final = 10.0
_SIGN_OF_LIFE_S: Final = 1.0
"""A mount that hears nothing for some seconds takes the connection for dead, and drops its caches."""
_HELLO_S: Final = 10.0
_LAST_FRAMES_S: Final = 1.0
_MOUNTS_MAX: Final = 10_000


class SessionRoutes:
    def __init__(
        self,
        sessions: Sessions,
        requests: Requests,
        cluster: Cluster,
        tasks: Tasks,
        limits: Limits,
        may_answer: Callable[[], bool] = lambda: True,
        clock: Clock | None = None,
        count: Callable[[Session, int, int, int], None] = lambda session, requests, read_bytes, written_bytes: None,
    ) -> None:
        """`may_answer`: no other namenode can lead the group at this moment. `clock`: to compare with mounts'."""
        self._clock = clock
        self._may_answer = may_answer
        self._sessions = sessions
        self._requests = requests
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
            raise InvalidArgument("this address speaks WebSocket")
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
        try:
            await self._serve(session, socket, connection)
        finally:
            self._sessions.disconnected(session, connection)

    async def _greet(self, socket: web.WebSocketResponse, connection: Connection, request: web.Request) -> Session:
        """Raises Stale, VersionMismatch, InvalidArgument, LimitReached, TimeoutError."""
        who, payer = principal_of(request), payer_of(request)
        async with asyncio.timeout(_HELLO_S):
            message = await socket.receive()
        if message.type is not WSMsgType.BINARY:
            raise InvalidArgument("a session begins with a binary frame")
        hello = _decode_hello(message.data)
        for dead in hello.dead:
            with suppress(Stale, Unavailable):  # it has ended, or is about to
                await self._sessions.end(self._sessions.resume(dead))
        if hello.session:
            session = self._sessions.resume(hello.session)
            if who.is_bound and session.opens and session.who.bounds != who.bounds:
                raise Stale("the session has files open that the token may not be for")
            if (old := session.connection) is not None:
                self._sessions.disconnected(session, old)
                self._tasks.spawn(old.close(), "close old connection")
        else:
            with self._limits.beginning(payer, (one.payer for one in self._sessions.all())):
                session = await self._sessions.begin(hello.name)
                session.payer = payer
        session.version = hello.version
        self._note_time(session, hello.time_ms)
        session.who, session.payer, session.address = who, payer, request.remote or ""
        session.may_rely = who.user is None and not who.is_bound
        restarted, told = session.known_before, self._sessions.tell_nodes()
        connection.send(
            Welcome(
                session.id,
                self._cluster.id,
                self._sessions.grace_s,
                seen_by(who, told.nodes),
                restarted,
                who.rights,
                LEAVE_S if session.may_rely else 0.0,
                told.reserve,
            )
        )
        self._sessions.connected(session, connection)
        log.info(event("session connected", mount=session.name, restarted=restarted))
        return session

    async def _serve(self, session: Session, socket: web.WebSocketResponse, connection: Connection) -> None:
        while True:
            message = await socket.receive()
            if message.type is not WSMsgType.BINARY or session.connection is not connection:
                return  # a mount that has come back sends again what was not answered, in its order
            try:
                request = decode_request(message.data)
            except UNDECODABLE as error:
                session.send(Failure(-1, InvalidArgument.code, f"no frame of a session: {error}"))
                return
            self._sessions.leaves.heard(session)
            self._note_time(session, request.time_ms)
            if isinstance(request.operation, Goodbye):
                self._sessions.disconnected(session, connection)
                await self._sessions.end(session)
                connection.send(Answer(request.seq, self._requests.done))
                return
            if isinstance(report := request.operation, Transferred):
                self._count(session, 0, report.read_bytes, report.written_bytes)
            else:
                self._count(session, 1, 0, 0)
                self._take(session, request)
            await connection.until_read()
            session.rest(self._limits.slow(session.payer))
            while not await session.has_room(_SIGN_OF_LIFE_S):
                try:
                    await socket.pong()  # its pings wait behind what is not read
                except ConnectionError:
                    return
            await asyncio.sleep(0)  # what has come in advance waits for everybody else's turn

    def _note_time(self, session: Session, time_ms: int) -> None:
        if time_ms and self._clock is not None:
            session.clock.add(time_ms, self._clock.wall_ns(), self._clock.monotonic_s())

    def _take(self, session: Session, request: Request) -> None:
        if self._leaves_to_others(session):
            return
        session.forget_answers(request.done_below)
        if session.recovering and not _recovers(request):
            self._sessions.came_back(session)
        seq = request.seq
        if session.answer_again(seq) or seq in session.running:
            return
        if others := self._requests.in_the_way(session, request.operation):
            self._put_off(session, request, others)
            return
        if isinstance(request.operation, CancelLock):
            if request.operation.seq in session.running:
                self._sessions.locks.cancel(session.id, request.operation.seq)
            session.send(Answer(seq, self._requests.done))
            return
        try:
            result = self._requests.look(session, request.operation)
        except DfsError as error:
            _tell(session, request, error)
            if not self._leaves_to_others(session):
                session.send(Failure(seq, error.code, error.message))
            return
        if result is not None:
            directories = (attr.ino for attr in attrs_in(result) if attr.is_dir)
            if others := self._sessions.delegations.held_by_others(session, directories):
                self._put_off(session, request, others)
                return
            answer = Answer(seq, result)
            if type(request.operation) in _COUNTED:
                session.answer(answer)
            else:
                session.send(answer)
            return
        waits = _may_wait(request)
        if waits and not session.may_ask_for_locks:
            session.answer(Failure(seq, TooManyLocks.code))
            return
        session.running[seq] = asyncio.create_task(self._change(session, request, waits), name=f"request {seq}")

    def _put_off(self, session: Session, request: Request, directories: list[InodeId]) -> None:
        """Until others have told what they have done in these."""
        later = self._take_later(session, request, directories)
        session.running[request.seq] = asyncio.create_task(later, name=f"later {request.seq}")

    async def _take_later(self, session: Session, request: Request, directories: list[InodeId]) -> None:
        try:
            with session.changing(), suppress(Unavailable):  # then `_take` leaves it to the next namenode
                await self._sessions.delegations.recall(directories, session)
        finally:
            session.running.pop(request.seq, None)
        self._take(session, request)

    async def _change(self, session: Session, request: Request, waits: bool) -> None:
        seq = request.seq
        try:
            with nullcontext() if waits else session.changing():
                result = await self._requests.change(session, seq, request.operation)
            # A long layout is read again for who asks again: kept, some would push out answers that are not.
            (session.send if isinstance(result, Layout) else session.answer)(Answer(seq, result))
        except Undecided:  # without an answer the mount asks again under the same number, and so it is done once
            if session.connection is not None:
                session.connection.cut_off(b"nothing more can be committed here")
        except DfsError as error:
            _tell(session, request, error)
            if not self._leaves_to_others(session):
                session.answer(Failure(seq, error.code, error.message))
        except Exception as error:
            log.exception(event("request failed unexpectedly", mount=session.name, operation=request.operation))
            text = f"unforeseen {type(error).__name__}; the server's log tells more"
            session.answer(Failure(seq, InputOutput.code, text))
        finally:
            session.running.pop(seq, None)

    def _leaves_to_others(self, session: Session) -> bool:
        """Where another namenode may lead, or this one stops, the next one finds out whether the request was done: the
        mount asks there again. Any answer from here would let it rely on what that one has changed."""
        if self._may_answer() and not self._sessions.delegations.is_stopping:
            return False
        if session.connection is not None:
            session.connection.cut_off(b"this namenode answers no more")
        return True


def _may_wait(request: Request) -> bool:
    """Whether what ends its waiting may be a later request of the same mount."""
    operation = request.operation
    return isinstance(operation, GetLock) or (isinstance(operation, SetLock) and operation.kind != UNLOCK)


def _recovers(request: Request) -> bool:
    """Whether it tells of what was open or locked before the namenode was started."""
    operation = request.operation
    return isinstance(operation, Open) or (isinstance(operation, SetLock) and operation.reclaim)


def _tell(session: Session, request: Request, error: DfsError) -> None:
    """For the audit: what a mount was refused. Of a file there is but its number, as the mount has named it."""
    if isinstance(error, AccessDenied | NoToken | NotPermitted):
        operation = request.operation
        told = event(
            "refused",
            who=session.who.token or ANONYMOUS,
            operation=type(operation).__name__,
            inode=getattr(operation, "parent", getattr(operation, "ino", "")),
            name=repr(getattr(operation, "name", b"")[:NAME_MAX])[2:-1],
            mount=session.name,
            address=session.address,
            request=request.seq,
            reason=error,
        )
        audit.info(told)


def _decode_hello(data: bytes) -> Hello:
    try:
        require_protocol(Role.MOUNT, decode_greeting(data).protocol, "")
        return decode_hello(data)
    except UNDECODABLE as error:
        raise InvalidArgument(f"no frame that begins a session: {error}") from None
