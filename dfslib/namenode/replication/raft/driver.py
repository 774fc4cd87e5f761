"""Runs the Raft core with real disks, sockets and time, as a `SharedLog` (../shared.py).

messages, time, appends ─► core ─┬─► messages to other members
                                 ├─► the disk, in a thread ─► acknowledgements
                                 └─► committed entries ─► the replica, until this member leads
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final, NamedTuple

import aiohttp
from aiohttp import web

from dfslib.errors import DfsError, InputOutput, InvalidArgument, Unavailable
from dfslib.namenode.replication.log.port import Commit, Deposed
from dfslib.namenode.replication.log.shared import Replica
from dfslib.namenode.replication.raft.connections import Connections
from dfslib.namenode.replication.raft.core import Core, Stage
from dfslib.namenode.replication.raft.entries import Base
from dfslib.namenode.replication.raft.leading import Leading
from dfslib.namenode.replication.raft.log import LogFiles
from dfslib.namenode.replication.raft.members import Members, MemberStatus, Peer, present, with_peer, without
from dfslib.namenode.replication.raft.messages import AnyMessage, Append, Beat, BeatReply, described
from dfslib.namenode.replication.raft.snapshots import Snapshots
from dfslib.namenode.replication.raft.sockets import Identity
from dfslib.namenode.replication.raft.store import Store
from dfslib.namenode.replication.raft.timing import BEAT_S, SILENCE_MAX_S, SILENCE_S
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.tasks import Tasks, staying_cancelled

log = logging.getLogger("dfs.group")

KEPT_BYTES: Final = 64 << 20
"""How much of the log is kept for members that were down. A member further behind needs a snapshot."""
_KEPT_MAX: Final = 4 * KEPT_BYTES
"""The limit while a snapshot is being sent, because its receiver needs the entries that follow it."""
_CHANGE_S: Final = 10.0
_FETCH_RETRY_S: Final = 1.0
_PASS_ON_S: Final = 0.5
"""The pause before a member that cannot serve passes its leadership on. The others may be unable to serve too."""
_TOO_FEW: Final = "not enough namenodes of the group answer"


class _Work(NamedTuple):
    function: Callable[[], object]
    done: Callable[[Exception | None], None]


class DiskThread:
    """Runs the Raft log's disk writes one at a time, in order. A thread pool takes twice as long for each."""

    def __init__(self, executor: Executor) -> None:
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[_Work | None] = executor.queue()
        self._thread = executor.thread(self._run, "group log", daemon=True)
        self._thread.start()

    def do(self, function: Callable[[], object], done: Callable[[Exception | None], None]) -> None:
        """Queue `function`. `done` is then called on the event loop with its exception, or None."""
        self._queue.put(_Work(function, done))

    def _run(self) -> None:
        while (work := self._queue.get()) is not None:
            error = None
            try:
                work.function()
            except Exception as raised:  # noqa: BLE001 - passed to the caller
                error = raised
            self._loop.call_soon_threadsafe(work.done, error)

    def end(self) -> None:
        """Finish the queued work and stop. It blocks, so do not call it on the event loop."""
        self._queue.put(None)
        self._thread.join()


class RaftLog:
    def __init__(
        self,
        folder: Path,
        own: Peer,
        replica: Replica,
        keys: Callable[[], Sequence[bytes]],
        ports: Ports,
        tls: ssl.SSLContext | bool = True,
    ) -> None:
        """Open the log that `begin` (log.py) has created in `folder`.

        `keys` returns the group's keys: the first is used, and all are accepted. `tls` is as ClientTls.for_aiohttp.
        Raises OSError, or InputOutput if the log is another member's.
        """
        chance = self._chance = ports.chance
        self._own = own
        self._clock = ports.lease_clock.monotonic_s
        self._tls = tls
        self._files = LogFiles(folder, own.folder, ports.disk)
        self._core = Core(
            own.folder,
            self._files.state,
            self._files.entries,
            lambda: chance.uniform(SILENCE_S, SILENCE_MAX_S),
            chance.getrandbits(62),
            self._clock(),
        )
        identity = Identity(own, keys, chance)
        self._connections = Connections(identity, self._receive)
        self._store = Store(self._core, replica)
        self._snapshots = Snapshots(folder / "snapshots", identity, self._store.write_snapshot, ports.disk)
        self._disk_thread = DiskThread(ports.executor)
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()
        """Uncommitted appends, with their indexes."""
        self._tasks = Tasks()
        self._turned = asyncio.Event()
        """Set after every turn of the core, for tasks that wait for its state to change."""
        self._is_behind = asyncio.Event()
        """Set when a snapshot is needed."""
        self._ended = asyncio.Event()
        self._failure: BaseException | None = None
        self._led: Leading | None = None
        """The leadership at the last turn. This member may have lost it and been elected again since."""
        self.is_newest = False
        """True once it has seen a leader commit. Until then all folders may be old copies: a leader that still waits
        for the datanodes has a term too.
        """
        self._is_deposed = False
        self._is_resigning = False
        self._is_only_voting = False
        self._successor: Peer | None = None
        """The target of a leadership transfer. This member may exit before it learns the result."""
        self._known: tuple[Members, tuple[Stage, int, str]] | None = None
        """The membership and role that were last acted on."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes that other members call at `own.url`. They may be served before `run`."""
        return [*self._connections.routes(), *self._snapshots.routes()]

    # ------------------------------------------------------------------------------------------ the shared log

    @property
    def leader_url(self) -> str | None:
        leading = self._core.leading
        if leading is not None and not (leading.has_handed_over and self._successor):
            return self._own.url
        peer = None if leading is not None else self._connections.peer_named(self._core.leader)
        peer = peer or self._successor
        return None if peer is None else peer.url

    @property
    def may_answer(self) -> bool:
        """Whether this member holds the leader lease. Check it after a read, before sending the result."""
        return self._store.is_given.is_set() and self._core.may_answer(self._clock())

    async def run(self) -> None:
        await asyncio.to_thread(self._snapshots.clear)
        self._store.look()
        connector = aiohttp.TCPConnector(limit=0, ssl=self._tls)
        async with aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(total=None)) as session:
            self._connections.open(session)
            try:
                self._spawn(self._tick_forever(), "time of the group")
                self._spawn(self._store.keep(), "commits of the group")
                self._spawn(self._take_snapshots(session), "snapshots of the group")
                await self._ended.wait()
            finally:
                self._end(Deposed("this namenode has left its group"))
                await self._tasks.close()
                await self._connections.close()
                await asyncio.to_thread(self._disk_thread.end)
                self._files.close()
        assert self._failure is not None
        raise self._failure

    async def until_leading(self) -> None:
        await self._store.is_given.wait()

    def append(self, commit: Commit) -> Awaitable[None]:
        entries = self._core.log
        if self._leading is not None and commit.number <= entries.number_at(entries.last):
            # No member could apply a commit number twice.
            self._end(Deposed(f"this namenode's store was rolled back: the log already has commit {commit.number}"))
        if self._leading is None or self._is_resigning or not self._leading.takes_entries:
            return self._append_later(commit)
        durable: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((self._core.propose(commit.number, commit.data), durable))
        self._turn()
        return durable

    async def _append_later(self, commit: Commit) -> None:
        while self._leading is not None and not self._leading.takes_entries and not self._is_resigning:
            await self._next_turn()
        if self._leading is None or self._is_resigning:
            raise Deposed("another namenode may lead the group")
        await self.append(commit)

    def on_durable(self, number: int) -> None:
        self._store.durable = number

    async def resign(self) -> None:
        self._is_resigning = True
        if (leading := self._leading) is None:
            return
        ready = [name for name in self._core.log.voters if leading.has_caught_up(name)]
        if ready:
            await self._hand_over(max(ready, key=lambda name: leading.others[name].match))

    # ------------------------------------------------------------------------------------------------- members

    @property
    def peers(self) -> list[Peer]:
        """All members of the group, including those that are configured but have not joined yet."""
        return [member.peer for member in self._core.log.members]

    @property
    def voters(self) -> list[str]:
        """The names (directory ids) of the voting members."""
        return self._core.log.voters

    @property
    def lacks_store(self) -> bool:
        """Whether the store lacks commits that the log no longer has."""
        return self._core.lacks_store

    def commits_after(self, number: int) -> list[Commit]:
        """Return the commits after `number`, including uncommitted ones."""
        return [Commit(one.number, one.data) for one in self._core.log.commits_after(number)]

    @property
    def is_stranded(self) -> bool:
        """Whether the log is damaged, and no member that could repair it is known or connected."""
        core = self._core
        knows_others = any(one.name != core.own for one in present(core.log.members))
        return core.state.is_damaged and not knows_others and not self._connections.has_connections

    def status(self) -> list[MemberStatus]:
        """Return the status of all members, including expected ones, by id. Only the leader knows every field."""
        core, now_s = self._core, self._clock()
        found = []
        for member in core.log.members:
            other = core.leading.others.get(member.name) if core.leading is not None else None
            index = core.log.last if member.name == core.own else None if other is None else other.index(now_s)
            lag = None if core.leading is None or index is None else core.log.last - index
            if core.leading is None and member.name == core.own:
                lag = max(core.log.committed - self._store.applied, 0)
            silent_s = None if other is None else now_s - other.last_contact_s
            leads = core.leader != "" and member.name == core.leader  # an expected member has no name yet
            role: Any = "leader" if leads else "follower" if member.votes else "learner"
            found.append(MemberStatus(member.peer.id, member.peer.url, role, core.term, index, lag, silent_s))
        return sorted(found, key=lambda one: one.id)

    async def add(self, peer: Peer) -> None:
        """Add a learner, or change a member's URL, and wait for the commit. A learner votes once it has caught up.

        Only the leader may change members. Raises InvalidArgument if another member has the id, or Unavailable if the
        outcome is unknown.
        """
        await self._change(lambda members: with_peer(members, peer))

    async def remove(self, id: int) -> None:
        """Remove a member and wait for the commit. If it is the leader, another member takes over.

        Raises InvalidArgument for an unknown member or the last voter, or Unavailable if the outcome is unknown.
        """
        await self._change(lambda members: without(members, id))

    async def until_ready_without(self, id: int) -> None:
        """Wait until the group would have a quorum without member `id`. Raises InvalidArgument or Unavailable."""
        try:
            async with asyncio.timeout(_CHANGE_S):
                while not self._require_leading().is_ready_for(without(self._core.log.members, id)):
                    await self._next_turn()
        except TimeoutError:
            raise Unavailable(_TOO_FEW) from None

    async def until_voting(self, id: int) -> None:
        """Wait until the member is no longer a learner. Raises Unavailable."""
        try:
            async with asyncio.timeout(_CHANGE_S):
                while any(one.peer.id == id and not one.votes for one in self._core.log.members):
                    self._require_leading()
                    await self._next_turn()
        except TimeoutError:
            raise Unavailable(f"namenode {id} is not ready to lead: it has not caught up since it was added") from None

    async def transfer(self, id: int) -> None:
        """Transfer leadership to a member.

        Raises InvalidArgument if it is not a voter, or Unavailable if it does not catch up in time; this member then
        remains the leader.
        """
        member = next((one for one in self._core.log.members if one.peer.id == id and one.votes), None)
        if member is None:
            raise InvalidArgument(f"the group has no namenode {id} that could lead")
        if member.name == self._core.own:
            return
        if self._leading is not None and self._leading.has_caught_up(member.name):
            await self._hand_over(member.name)
        if self._leading is not None:
            self._successor = None
            raise Unavailable(f"namenode {id} is not ready to lead: it lacks entries, or does not answer")

    async def _change(self, changed: Callable[[Members], Members]) -> None:
        core = self._core
        try:
            async with asyncio.timeout(_CHANGE_S):
                while True:
                    leading = self._require_leading()
                    if leading.may_change_members:
                        # Recompute after each wait: two lists that differ by several voters could each elect a leader.
                        members = changed(core.log.members)
                        if members == core.log.members:
                            return
                        if leading.is_ready_for(members):
                            break
                    await self._next_turn()
                index, term = leading.change_members(members), core.term
                self._turn()
                while self._leading is leading and core.log.committed < index:
                    await self._next_turn()
        except TimeoutError:
            raise Unavailable(_TOO_FEW) from None
        if core.log.committed < index or core.log.term_at(index) != term:
            raise Unavailable("the leader has changed, so the change may or may not have been applied")

    async def _hand_over(self, name: str) -> None:
        """Transfer leadership, and return when that has succeeded or timed out."""
        self._successor = self._connections.peer_named(name)
        self._require_leading().hand_over_to(name, self._clock())
        self._turn()
        while self._leading is not None and not self._leading.takes_entries:
            await self._next_turn()

    async def _pass_leadership_on(self) -> None:
        """Hand over every leadership, because this release cannot serve the store.

        An updated member may need this one's vote, or entries that only this one has. So it stays, and may be elected.
        """
        log.warning(event("this namenode cannot lead", reason=self._store.obstacle, action="only voting"))
        while True:
            await asyncio.sleep(_PASS_ON_S)
            if (leading := self._leading) is None or not leading.takes_entries:
                continue
            if ready := [name for name in self._core.log.voters if leading.has_caught_up(name)]:
                await self._hand_over(self._chance.choice(ready))

    def _require_leading(self) -> Leading:
        if self._leading is None:
            raise Unavailable("another namenode leads the group")
        return self._leading

    # --------------------------------------------------------------------------------------------------- turns

    @property
    def _leading(self) -> Leading | None:
        return None if self._is_deposed or self._ended.is_set() else self._core.leading

    async def _next_turn(self) -> None:
        self._turned.clear()
        await self._turned.wait()

    async def _tick_forever(self) -> None:
        while True:
            self._core.tick(self._clock(), is_connected=self._connections.is_connected_to(self._core.leader))
            self._turn()
            self._trim()
            if self._store.obstacle and not self._is_only_voting:
                self._is_only_voting = True
                self._spawn(self._pass_leadership_on(), "unwanted leadership")
            await asyncio.sleep(BEAT_S / 2)

    def _receive(self, peer: Peer, messages: Sequence[AnyMessage]) -> None:
        was_damaged = self._core.state.is_damaged
        for message in messages:
            if log.isEnabledFor(logging.DEBUG) and not isinstance(message, Beat | BeatReply):
                log.debug(event("received", id=peer.id, message=described(message)))
            self._core.step(message, self._clock())
            if not self.is_newest and isinstance(message, Append | Beat):
                self.is_newest = self._core.log.has_commit_of(message.term)
        if self._core.state.is_damaged and not was_damaged:
            log.warning(event("this folder was rolled back to an older state", action="no vote until it has caught up"))
        self._turn()

    def _turn(self) -> None:
        """Send the core's messages, start its write, and complete the committed appends."""
        core = self._core
        if core.leading is not self._led:  # first, because another leader's entries may have replaced ours
            self._fail_appends()
            self._is_deposed |= self._led is not None and self._store.is_given.is_set()
            self._led = core.leading
        ready = core.ready()
        if ready.messages:
            awaited = () if core.leading is None else core.leading.awaited
            for message in ready.messages:
                is_urgent = not isinstance(message, Append) or message.receiver in awaited
                self._connections.send(message, is_urgent=is_urgent)
        if ready.write is not None:
            write = partial(self._files.take, ready.write)
            if ready.messages:  # send first: followers must write and then reply, which takes longer
                asyncio.get_running_loop().call_soon(self._disk_thread.do, write, self._written)
            else:
                self._disk_thread.do(write, self._written)
        committed = core.log.committed
        while self._waiting and self._waiting[0][0] <= committed:
            _, durable = self._waiting.popleft()
            if not durable.done():
                durable.set_result(None)
        self._store.notice()
        if core.snapshot_wanted:
            self._is_behind.set()
        self._handle_changes()
        self._turned.set()

    def _written(self, error: Exception | None) -> None:
        self._check(error)
        if not self._ended.is_set():
            self._core.advance(self._clock())
            self._turn()

    def _check(self, error: BaseException | None) -> None:
        """Stop this member if one of its tasks or writes has failed."""
        if error is not None:
            self._end(error)

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        def ended(task: asyncio.Task[None]) -> None:
            self._check(None if task.cancelled() else task.exception())

        self._tasks.spawn(work, name).add_done_callback(ended)

    def _handle_changes(self) -> None:
        """Act on changes of membership and leadership."""
        core = self._core
        now = core.log.members, (core.stage, core.term, core.leader)
        if self._known is None or now[0] is not self._known[0]:
            self._connections.set_members([member.peer for member in present(now[0])])
        if self._known is None or now[1] != self._known[1]:
            self._log_role()
        self._known = now
        if core.is_removed:
            self._end(InputOutput("this namenode was removed from its group: to add it again, empty its folder"))
        if self._is_deposed and not core.is_writing:  # finish the write, since a candidate may be waiting for this vote
            self._end(Deposed("another namenode may lead the group"))

    def _log_role(self) -> None:
        core = self._core
        match core.stage:
            case Stage.LEADING:
                log.info(event("elected", id=self._own.id, term=core.term))
            case Stage.FOLLOWING if (leader := self._connections.peer_named(core.leader)) is not None:
                log.info(event("following", leader=leader.id, term=core.term))
            case Stage.FOLLOWING:
                log.debug(event("leader unknown", term=core.term))
            case Stage.TRYING:
                log.info(event("no leader", term=core.term))
            case Stage.ASKING:
                log.info(event("requesting votes", term=core.term))

    def _end(self, failure: BaseException) -> None:
        if not self._ended.is_set():
            self._failure = failure
            self._ended.set()
            self._turned.set()
            self._fail_appends()

    def _fail_appends(self) -> None:
        while self._waiting:
            _, durable = self._waiting.popleft()
            if not durable.done():
                durable.set_exception(Deposed("another namenode may lead the group"))

    # --------------------------------------------------------------------------------------------------- store

    async def _take_snapshots(self, session: aiohttp.ClientSession) -> None:
        while True:
            await self._is_behind.wait()
            self._is_behind.clear()
            leader = self._connections.peer_named(self._core.leader)
            # the flag is also set while a snapshot is being installed
            if leader is not None and self._core.snapshot_wanted:
                try:
                    with staying_cancelled():
                        await self._snapshots.take(session, leader, self._install)
                except (DfsError, OSError) as error:
                    log.warning(
                        event("cannot fetch a snapshot", leader=leader.id, reason=error, again_in_s=_FETCH_RETRY_S)
                    )
                    await asyncio.sleep(_FETCH_RETRY_S)

    async def _install(self, path: Path, base: Base) -> None:
        await self._store.install(path, base, self._clock())
        self._turn()

    def _trim(self) -> None:
        entries = self._core.log
        if entries.size < KEPT_BYTES * 5 // 4 or (self._snapshots.under_way and entries.size < _KEPT_MAX):
            return
        index = min(entries.excess(KEPT_BYTES), self._store.kept)
        if index > entries.base.index:
            entries.forget(index)
            self._disk_thread.do(partial(self._files.forget, index), self._check)
