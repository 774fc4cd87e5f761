"""A mount's session with the namenode: pipelined requests over one WebSocket that mends itself.

A call waits for its answer across breaks of the connection: when it is back, what was not answered is sent again
under the same number, and the namenode does it once. A namenode that was restarted, or that has given the session
up, is told first what is open and locked here (`Listener.recover`); until it has been, over however many connections,
nothing else is sent.

One that refuses the mount's token is as good as away: calls wait, until another token is shown or their time is up.
Programs need not wait with them (`SessionClient.refusal`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from random import Random
from typing import Any, Final, Protocol

import aiohttp

from dfslib.errors import (
    AccessDenied,
    DfsError,
    InvalidArgument,
    NoToken,
    SessionLost,
    Stale,
    TokenRefused,
    Unavailable,
    from_code,
)
from dfslib.model import InodeId, Rights
from dfslib.runtime.logs import event
from dfslib.runtime.shown_token import ShownToken, TokenSource
from dfslib.runtime.tls import ClientTls
from dfslib.server_urls import full_urls
from dfslib.version import PROTOCOL_VERSION, VERSION
from dfslib.vfs.session.abandoned_requests import AbandonedRequests
from dfslib.vfs.session.dead_sessions import Predecessors
from dfslib.vfs.session.deadlines import Deadlines
from dfslib.vfs.session.dialer import CONNECT_TIMEOUT_S, Dialing
from dfslib.vfs.session.outbox import Outbox, Pending
from dfslib.wire.open_modes import Probe
from dfslib.wire.session import (
    Answer,
    Failure,
    FromNamenode,
    Goodbye,
    Hello,
    Invalidate,
    Node,
    Nodes,
    Operation,
    Recall,
    Request,
    Result,
    Waiting,
    Welcome,
    decode_from_namenode,
    encode,
)
from dfslib.wire.undecodable import UNDECODABLE

log = logging.getLogger("dfs.session")

_RETRY_FIRST_S: Final = 0.05
_RETRY_MOST_S: Final = 1.0
"""A namenode that has started waits for little longer until mounts tell what they have completed."""
_TIME_EVERY_S: Final = 1.0
"""How often a busy mount reports its clock."""
_SHORT_S: Final = 1.0
"""A connection that ends before."""
_GOODBYE_S: Final = 2.0
_WAITING_LOG_S: Final = 10.0
"""A wait for another mount is logged this often."""

Call = Callable[[Operation], Awaitable[Result]]


class Completing(Protocol):
    def at_once(self, operation: Operation) -> Result | None:
        """See `SessionClient.at_once`."""
        ...

    async def call(self, operation: Operation, ask: Call, limit_s: float | None) -> Result:
        """As `SessionClient.call`, for what `at_once` has no answer to: within the time, if there is a limit."""
        ...

    def is_own(self, ino: InodeId) -> bool:
        """See `SessionClient.is_own`."""
        ...

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """Whether the directory is this mount's, and is known not to have the name."""
        ...


class Listener(Protocol):
    """Who is told what the namenode says unasked. Called in the order in which it was said."""

    def invalidated(self, push: Invalidate) -> None: ...
    def recalled(self, recall: Recall) -> None: ...
    def probed(self, probe: Probe) -> None: ...
    def nodes_changed(self, nodes: list[Node]) -> None: ...
    def may_have_changed(self, named: Invalidate) -> None:
        """By a request of this mount for which nobody waits. The inodes behind the names are not told."""
        ...

    def disconnected(self) -> None:
        """From here on the namenode tells of no change: nothing that was cached may be trusted."""
        ...

    def refused(self, refusal: TokenRefused) -> None:
        """From here on the namenode does not let the mount in. Called after `disconnected`, once until it does."""
        ...

    async def recover(self, call: Call, *, lost: bool) -> None:
        """The namenode does not know what is open and locked here. `lost`: it had given the session up, others
        may have had the locks meanwhile. What is sent with `call` comes before all other requests. Cancelled where the
        namenode has forgotten what it was told by then; it begins again."""
        ...


class SessionClient:
    """`url`: of the namenode, or of several of a group with commas between them: where one does not answer, the next is
    asked. `timeout_s`: how long a call waits for a namenode that is away. `name`: of the mount, for operators.
    `chance`: keeps apart those that come back after a restart. `since_boot_s` goes on while the machine sleeps, and
    while the process is stopped in the midst of a step: what the namenode allows for a time is over then. `token`: see
    ShownToken. `on_session`: see Options. `wall_ns`: reported to the namenode, which detects clock skew."""

    def __init__(
        self,
        url: str,
        name: str,
        listener: Listener,
        timeout_s: float,
        chance: Random,
        since_boot_s: Callable[[], float],
        token: TokenSource | None = None,
        tls: ClientTls | None = None,
        predecessors: Predecessors | None = None,
        on_session: Callable[[str, str], None] = lambda session, token: None,
        wall_ns: Callable[[], int] = lambda: 0,
    ) -> None:
        self._urls = [one.rstrip("/") for one in full_urls(url)]
        self._url = self._urls[0]
        """The one that is asked now."""
        self._name = name
        self._listener = listener
        self.timeout_s = timeout_s
        self._chance = chance
        self._since_boot_s = since_boot_s
        self._token = ShownToken(token, full_urls(url))
        self._on_session = on_session
        self._wall_ns = wall_ns
        self._time_due_s = 0.0
        self._dialing = Dialing(self._token, tls or ClientTls())
        self._predecessors = predecessors or Predecessors((), url)
        self._id = ""
        self._seq = 0
        self._pending: dict[int, Pending] = {}
        self.deadlines: Final = Deadlines()
        self._waiting_logged_s = float("-inf")
        self._abandoned = AbandonedRequests(
            self._pending, partial(self._new, first=False), self._send, listener.may_have_changed, self.deadlines
        )
        self._outbox: Outbox | None = None
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        self._ready = False
        self._ready_until_s = float("-inf")
        self._task: asyncio.Task[None] | None = None
        self._recovery: asyncio.Task[None] | None = None
        self._closing = False
        self._cluster_id = ""
        self.read_only = False
        """Whether the token allows no more."""
        self.reserve: int | None = None
        """Bytes that this mount may count on (data/space_grant.py), as it was told last."""
        self.grace_s = 0.0
        """How long the namenode waits for a mount that is away."""
        self._leave_s = 0.0
        self._has_leave_until_s = 0.0
        self._reader: asyncio.Task[None] | None = None
        self.completing: Completing | None = None
        """Answers what it can, if there is one."""
        self.refusal: TokenRefused | None = None
        """Why the namenode does not let the mount in, where it was asked last."""

    @property
    def connected(self) -> bool:
        """Whether changes of others are heard of."""
        return self._ready

    @property
    def last_connected_s(self) -> float:
        """When it was `connected` last, by the loop's clock."""
        return asyncio.get_running_loop().time() if self._ready else self._ready_until_s

    @property
    def gives_leave(self) -> bool:
        """Whether the namenode says before somebody changes what it has told."""
        return self._leave_s > 0

    @property
    def has_leave(self) -> bool:
        """Whether it waits with that at this moment, until this mount has heard of it."""
        return self._ready and self._since_boot_s() < self._has_leave_until_s

    @property
    def has_abandoned(self) -> bool:
        """Whether the namenode may still do something for which nobody waits."""
        return bool(self._abandoned.followed)

    @property
    def url(self) -> str:
        """Of the namenode that is asked now, without a slash at its end."""
        return self._url

    @property
    def cluster_id(self) -> str:
        return self._cluster_id

    async def start(self) -> None:
        """Connect, and stay connected until closed. Raises Unavailable, InvalidArgument where the namenode and
        this mount do not understand each other, NoToken, AccessDenied."""
        self._dialing.start()
        try:
            welcome = await self._connect_first()
        except BaseException:
            await self._dialing.close()
            raise
        self._task = asyncio.create_task(self._stay_connected(welcome), name="session")

    async def _connect_first(self) -> Welcome:
        """To the first that answers. Raises as `_connect`."""
        for _ in self._urls[1:]:
            with contextlib.suppress(Unavailable):
                return await self._connect()
            self._turn_to_next()
        return await self._connect()

    def _turn_to_next(self) -> None:
        self._url = self._urls[(self._urls.index(self._url) + 1) % len(self._urls)]

    def begin_anew(self) -> None:
        """Nothing that is known can be trusted: connect again, as if the connection had ended."""
        self._has_leave_until_s = float("-inf")  # in this step, not when that is noticed
        if self._reader is not None:
            self._reader.cancel()

    async def close(self) -> None:
        """End the session: its locks and what is open go. Calls that wait fail."""
        if self._task is None:
            return
        self._closing = True
        if self._ready:
            with contextlib.suppress(DfsError, TimeoutError):
                async with asyncio.timeout(_GOODBYE_S):
                    await self.call(Goodbye())
                    self._predecessors.close()
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)
        if self._socket is not None:  # the task was cancelled before it began
            await self._socket.close()
        await self._end_recovery()
        self._abandoned.drop()
        for pending in self._pending.values():
            if not pending.answer.done():
                pending.answer.set_exception(Unavailable("the mount is ending"))
        await self._dialing.close()

    async def call(self, operation: Operation, *, patient: bool = False) -> Result:
        """The answer. `patient`: it may take for ever while the namenode is there (a lock that is waited for).

        Raises the DfsError that the namenode answers with, Unavailable after the timeout. A call that is
        cancelled or times out may still be done, but is not sent again; a file that it has opened is closed.
        """
        limit_s = None if patient else self.timeout_s
        if self._abandoned.followed:
            await self._abandoned.before(operation, limit_s)
        if self.completing is None:
            return await self.ask(operation, patient=patient)
        if (answer := self.completing.at_once(operation)) is not None:
            return answer
        return await self.completing.call(operation, partial(self.ask, patient=patient), limit_s)

    async def until_settled(self, ino: InodeId) -> None:
        """Return when no abandoned change of a file can come any more, so its size is known. Raises Unavailable."""
        if self._abandoned.followed:
            await self._abandoned.until_over([ino], self.timeout_s)

    def at_once(self, operation: Operation) -> Result | None:
        """The answer, where this mount completes that itself; then it is done. Raises what the namenode would. None:
        `call` it."""
        return None if self.completing is None else self.completing.at_once(operation)

    def is_own(self, ino: InodeId) -> bool:
        """Whether nobody else has seen a file. No other one is written `at_once`."""
        return self.completing is not None and self.completing.is_own(ino)

    async def ask(self, operation: Operation, *, patient: bool = False) -> Result:
        """As `call`, and always of the namenode."""
        return await self.begin(operation, patient=patient)[1]

    def begin(self, operation: Operation, *, patient: bool = False) -> tuple[int, Coroutine[Any, Any, Result]]:
        """A call's number, and the call, which is to be awaited."""
        seq, pending = self._new(operation, first=False)
        return seq, self._wait(seq, pending, operation, patient)

    def notify(self, operation: Operation) -> None:
        """Send an operation that has no answer. It is dropped if there is no connection."""
        self._send(Pending(encode(Request(0, operation)), first=False))

    def _new(self, operation: Operation, *, first: bool) -> tuple[int, Pending]:
        self._seq = seq = self._seq + 1
        frame = encode(Request(seq, operation, next(iter(self._pending), seq), self._time_to_report_ms()))
        self._pending[seq] = pending = Pending(frame, first=first)
        return seq, pending

    def _time_to_report_ms(self) -> int:
        """Return the wall clock for a request, or 0. A request that queues behind others would arrive late."""
        if self._pending or not self._ready or (now_s := self._since_boot_s()) < self._time_due_s:
            return 0
        self._time_due_s = now_s + _TIME_EVERY_S
        return self._wall_ns() // 10**6

    async def _wait(self, seq: int, pending: Pending, operation: Operation, patient: bool) -> Result:
        try:
            self._send(pending)
            if patient:
                return await pending.answer
            async with self.deadlines.within(self.timeout_s):
                return await pending.answer
        except (TimeoutError, asyncio.CancelledError) as error:
            self._abandoned.given_up(seq, operation)
            if isinstance(error, TimeoutError):
                raise Unavailable(f"no answer from the namenode for {self.timeout_s:g} s") from None
            raise
        finally:
            if seq not in self._abandoned.followed:
                del self._pending[seq]

    def _send(self, pending: Pending) -> None:
        if self._outbox is not None and (self._ready or pending.first):
            self._outbox.add(pending)

    # ------------------------------------------------------------------------------------------- connection

    async def _stay_connected(self, welcome: Welcome | None) -> None:
        delay_s = _RETRY_FIRST_S
        lost = False
        while True:
            if welcome is not None:
                began_s = self._since_boot_s()
                lost = not await self._serve(welcome, lost=lost)
                if self._since_boot_s() - began_s > _SHORT_S:
                    delay_s = _RETRY_FIRST_S
                else:  # one of the two does not bear what the other one says
                    delay_s = await self._rest(delay_s)
            try:
                welcome = await self._connect()
                continue
            except Stale:
                log.warning(event("session lost", namenode=self._url))
                await self._end_recovery()
                self._fail_what_was_sent()
                self._id, lost, welcome = "", True, None
                continue
            except (NoToken, AccessDenied) as error:
                welcome = None
                self._refused(error)
            except DfsError as error:
                welcome = None
                log.warning(event("namenode away", namenode=self._url, reason=str(error)))
                self._turn_to_next()
            delay_s = await self._rest(delay_s)

    async def _rest(self, delay_s: float) -> float:
        """For up to so long; how long the next one is."""
        await asyncio.sleep(delay_s * self._chance.uniform(0.5, 1.0))
        return min(_RETRY_MOST_S, delay_s * 2)

    def _refused(self, error: DfsError) -> None:
        if self.refusal is None:
            log.error(event("the namenode lets this mount do nothing", namenode=self._url, reason=error))
            self.refusal = TokenRefused(error.message)
            self._listener.refused(self.refusal)

    async def _connect(self) -> Welcome:
        """Raises Unavailable, Stale, InvalidArgument, NoToken, and what else the namenode refuses with."""
        socket = await self._dialing.open(self._url)
        try:
            first = await self._greet(socket)
        except BaseException:
            await socket.close()
            raise
        self._socket, self._cluster_id = socket, first.cluster_id
        self.read_only = first.rights is Rights.READ
        self.reserve, self.grace_s = first.reserve, first.grace_s
        self._leave_s, self._has_leave_until_s = first.leave_s, 0.0
        if self.refusal is not None:
            self.refusal = None
            log.info(event("the namenode lets this mount in again", namenode=self._url))
        return first

    async def _greet(self, socket: aiohttp.ClientWebSocketResponse) -> Welcome:
        """Raises as `_connect`."""
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                dead = [] if self._id else self._predecessors.find()
                hello = Hello(PROTOCOL_VERSION, self._name, self._id, dead, VERSION, self._wall_ns() // 10**6)
                await socket.send_bytes(encode(hello))
                first = _decode(await socket.receive())
        except (OSError, TimeoutError, aiohttp.ClientError, Unavailable) as error:
            raise Unavailable(f"{self._url}: {error or type(error).__name__}") from error
        if isinstance(first, Failure):
            raise from_code(first.error, first.message)
        if not isinstance(first, Welcome):
            raise InvalidArgument(f"{self._url} is no namenode that this mount understands")
        if self._cluster_id not in ("", first.cluster_id):
            raise InvalidArgument(f"{self._url} is the namenode of another cluster: {first.cluster_id}")
        return first

    async def _serve(self, welcome: Welcome, *, lost: bool) -> bool:
        """Until the connection ends. False where a new session has to be begun: see `_recovered`."""
        socket = self._socket
        assert socket is not None
        if self._id != welcome.session:
            self._id = welcome.session
            self._predecessors.have_ended()
            self._predecessors.note(self._id)
        self._on_session(self._id, self._token.text())
        self._listener.nodes_changed(welcome.nodes)
        self._reader = reading = asyncio.create_task(self._read(socket), name="session reading")
        self._outbox = Outbox(socket, self._since_boot_s)
        writing = asyncio.create_task(self._outbox.run(), name="session writing")
        try:
            if lost or welcome.restarted:
                await self._end_recovery()
                recovering = self._listener.recover(self._call_first, lost=lost)
                self._recovery = asyncio.create_task(recovering, name="session recovery")
            if not await self._recovered(reading):
                return False
            if self._recovery is None:
                self._ready = True
                self._send_all(first=False)  # nothing that comes now is sent before what was waiting
            await asyncio.wait([reading])
            return True
        finally:
            self._ready_until_s = self.last_connected_s
            self._ready, self._socket, self._outbox = False, None, None
            reading.cancel()
            writing.cancel()
            try:
                await asyncio.gather(reading, writing, return_exceptions=True)
                if not self._closing:
                    self._listener.disconnected()
                if isinstance(socket.exception(), TimeoutError):  # a hung namenode would accept a new connection too
                    self._turn_to_next()
            finally:  # also if `close` cancels the wait above: nothing else refers to the socket by now
                await socket.close()

    async def _recovered(self, reading: asyncio.Task[None]) -> bool:
        """Wait until the namenode has been told all, if it is to be, or the connection ends under it: then it goes on
        with the next one. False where it failed for no good reason, and only a new session is known to be right."""
        if self._recovery is None:
            return True
        self._send_all(first=True)
        await asyncio.wait([reading, self._recovery], return_when=asyncio.FIRST_COMPLETED)
        if not self._recovery.done():
            return True
        recovery, self._recovery = self._recovery, None
        if (error := recovery.exception()) is None:
            self._abandoned.drop()
            return True
        log.error(event("recovery failed", namenode=self._url), exc_info=error)
        self._fail_what_was_sent()
        self._id = ""
        return False

    async def _end_recovery(self) -> None:
        if self._recovery is not None:
            recovery, self._recovery = self._recovery, None
            recovery.cancel()
            await asyncio.gather(recovery, return_exceptions=True)

    async def _call_first(self, operation: Operation) -> Result:
        """A call of the recovery, which waits for as long as it takes."""
        delay_s = _RETRY_FIRST_S
        while True:
            seq, pending = self._new(operation, first=True)
            try:
                self._send(pending)
                return await pending.answer
            except DfsError as error:
                if not error.retryable:
                    raise
                log.warning(event("recovery delayed", namenode=self._url, reason=str(error)))
            finally:
                del self._pending[seq]
            await asyncio.sleep(delay_s)
            delay_s = min(_RETRY_MOST_S, delay_s * 2)

    def _send_all(self, *, first: bool) -> None:
        """Those of the recovery, or the others, in their order."""
        for pending in self._pending.values():
            if pending.first == first:
                self._send(pending)

    async def _read(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        while True:
            try:
                message = _decode(await socket.receive())
            except Unavailable as error:
                if not self._closing:
                    log.warning(event("connection ended", namenode=self._url, reason=str(error)))
                return
            except DfsError as error:
                log.warning(event("the namenode is not understood", namenode=self._url, reason=str(error)))
                return
            self._take(message)
            if isinstance(message, Failure) and message.error == NoToken.code:
                return  # it is about to end the connection, and until then the kernel would go on with what it has

    def _take(self, message: FromNamenode) -> None:
        abandoned = self._abandoned.followed
        if abandoned and isinstance(message, Answer | Failure) and message.seq in abandoned:
            self._abandoned.settle(message)
        match message:
            case Answer(seq, result):
                if (answer := self._answered(seq)) is not None:
                    answer.set_result(result)
            case Failure(seq, code, text):
                if (answer := self._answered(seq)) is not None:
                    answer.set_exception(TokenRefused(text) if code == NoToken.code else from_code(code, text))
            case Invalidate():
                self._listener.invalidated(message)
            case Nodes(nodes, reserve):
                self.reserve = reserve
                self._listener.nodes_changed(nodes)
            case Recall():
                self._listener.recalled(message)
            case Probe():
                self._listener.probed(message)
            case Waiting(holder):
                self.deadlines.restart()
                if (now_s := self._since_boot_s()) - self._waiting_logged_s > _WAITING_LOG_S:
                    self._waiting_logged_s = now_s
                    log.info(event("waiting for another mount to return a directory", mount=holder))

    def _answered(self, seq: int) -> asyncio.Future[Result] | None:
        """What waits for the answer that has come; None where nothing does."""
        if (pending := self._pending.get(seq)) is None:
            return None
        pending.is_answered = True
        if pending.answer.done():
            return None
        self._has_leave_until_s = max(self._has_leave_until_s, pending.sent_s + self._leave_s)
        return pending.answer

    def _fail_what_was_sent(self) -> None:
        """Their numbers meant something in a session that is gone: whether they were done is not known."""
        self._abandoned.drop()
        for seq, pending in self._pending.items():
            if pending.sent and not pending.answer.done():
                error = SessionLost("the session was lost while this was under way", request=f"{self._id}:{seq}")
                pending.answer.set_exception(error)


def _decode(message: aiohttp.WSMessage) -> FromNamenode:
    """Raises Unavailable where the connection has ended, InvalidArgument for what is no frame of a session."""
    if message.type is not aiohttp.WSMsgType.BINARY:
        raise Unavailable(f"the connection ended: {message.type.name.lower()}")
    try:
        return decode_from_namenode(message.data)
    except UNDECODABLE as error:
        raise InvalidArgument(str(error)) from None
