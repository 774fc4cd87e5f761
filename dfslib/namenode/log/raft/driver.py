"""A member of the group at work: a `SharedLog` (port.py).

messages, time, appends ─► core ─┬─► messages to others
                                 ├─► the disk, in a thread ─► messages that say so
                                 └─► entries that are there for ever ─► the replica, until this member leads
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import aiohttp
from aiohttp import web

from dfslib.errors import DfsError, InputOutput, InvalidArgument, Unavailable
from dfslib.namenode.log.port import Commit, Deposed, Replica
from dfslib.namenode.log.raft.connections import Connections
from dfslib.namenode.log.raft.core import Core, Stage
from dfslib.namenode.log.raft.disk_thread import DiskThread
from dfslib.namenode.log.raft.entries import Base
from dfslib.namenode.log.raft.leading import Leading
from dfslib.namenode.log.raft.log import LogFiles
from dfslib.namenode.log.raft.members import Members, Peer, Standing, present, with_peer, without
from dfslib.namenode.log.raft.messages import AnyMessage, Append, Beat, Heard, described
from dfslib.namenode.log.raft.snapshots import Snapshots
from dfslib.namenode.log.raft.sockets import Identity
from dfslib.namenode.log.raft.store import Store
from dfslib.namenode.log.raft.timing import BEAT_S, SILENCE_MAX_S, SILENCE_S
from dfslib.runtime.logs import event
from dfslib.runtime.ports import Ports
from dfslib.runtime.tasks import Tasks, staying_cancelled

log = logging.getLogger("dfs.group")

KEPT_BYTES: Final = 64 << 20
"""Of the log, for members that were away for a while; the others need a snapshot."""
_KEPT_MAX: Final = 4 * KEPT_BYTES
"""While somebody takes a snapshot, who needs what comes behind it."""
_CHANGE_S: Final = 10.0
_FETCH_AGAIN_S: Final = 1.0
_TOO_FEW: Final = "not enough namenodes of the group answer"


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
        """`folder`: where `begin` has been (log.py), for nothing else. `keys`: of all members, and nobody else; the
        first is shown, each is accepted. `tls`: as ClientTls.for_aiohttp. Raises OSError, InputOutput where the log
        is not this member's."""
        chance = ports.chance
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
        """Appends, by their entries."""
        self._tasks = Tasks()
        self._turned = asyncio.Event()
        """Set with every turn, for who waits for something in the core."""
        self._is_behind = asyncio.Event()
        """A snapshot is wanted."""
        self._ended = asyncio.Event()
        self._failure: BaseException | None = None
        self._led: Leading | None = None
        """As whom it led at the last turn: it may have lost that, and have been elected again."""
        self.is_newest = False
        """True once it has seen a leader commit. Else all folders may be old copies: a leader that still waits for the
        datanodes has a term, too."""
        self._is_deposed = False
        self._is_resigning = False
        self._successor: Peer | None = None
        """To whom this one has handed over: it may not hear any more that he leads."""
        self._known: tuple[Members, tuple[Stage, int, str]] | None = None
        """What was told of it last."""

    def routes(self) -> list[web.RouteDef]:
        """What the other members ask, for the application that listens at `own.url`; before `run`, too."""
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
        """To be looked at after what was read, before it is sent."""
        return self._store.is_given.is_set() and self._core.may_answer(self._clock())

    async def run(self) -> None:
        await asyncio.to_thread(self._snapshots.clear)
        self._store.look()
        connector = aiohttp.TCPConnector(limit=0, ssl=self._tls)
        async with aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(total=None)) as session:
            self._connections.open(session)
            try:
                self._spawn(self._pass_time(), "time of the group")
                self._spawn(self._store.keep(), "commits of the group")
                self._spawn(self._take_snapshots(session), "snapshots of the group")
                await self._ended.wait()
            finally:
                self._end(Deposed("this namenode takes part in its group no more"))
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
            # No member could go on behind a number that comes twice.
            self._end(Deposed(f"the store of this namenode has gone back: the log has commit {commit.number} already"))
        if self._leading is None or self._is_resigning or not self._leading.takes_entries:
            return self._append_later(commit)
        durable: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((self._core.propose(commit.number, commit.data), durable))
        self._turn()
        return durable

    async def _append_later(self, commit: Commit) -> None:
        while self._leading is not None and not self._leading.takes_entries and not self._is_resigning:
            await self._turn_of_core()
        if self._leading is None or self._is_resigning:
            raise Deposed("another namenode may lead the group")
        await self.append(commit)

    def on_fixed(self, number: int) -> None:
        self._store.fixed = number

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
        """Of all members, and of those who are expected."""
        return [member.peer for member in self._core.log.members]

    @property
    def voters(self) -> list[str]:
        """By the names of their folders."""
        return self._core.log.voters

    @property
    def lacks_store(self) -> bool:
        """Whether the store lacks what is in the log no more."""
        return self._core.lacks_store

    def commits_behind(self, number: int) -> list[Commit]:
        """See Entries."""
        return [Commit(one.number, one.data) for one in self._core.log.commits_behind(number)]

    @property
    def is_stranded(self) -> bool:
        """Whether its log is damaged, and it neither knows nor hears another member that could mend it."""
        core = self._core
        knows_others = any(one.name != core.own for one in present(core.log.members))
        return core.state.is_damaged and not knows_others and not self._connections.hears_anybody

    def standing(self) -> list[Standing]:
        """Of all members, and of those who are expected, by their ids. Only who leads knows all of it."""
        core, now_s = self._core, self._clock()
        found = []
        for member in core.log.members:
            other = core.leading.others.get(member.name) if core.leading is not None else None
            index = core.log.last if member.name == core.own else None if other is None else other.index(now_s)
            lag = None if core.leading is None or index is None else core.log.last - index
            if core.leading is None and member.name == core.own:
                lag = max(core.log.committed - self._store.applied, 0)
            silent_s = None if other is None else now_s - other.heard_s
            leads = core.leader != "" and member.name == core.leader  # who is expected has no name yet
            role: Any = "leader" if leads else "follower" if member.votes else "learner"
            found.append(Standing(member.peer.id, member.peer.url, role, core.term, index, lag, silent_s))
        return sorted(found, key=lambda one: one.id)

    async def add(self, peer: Peer) -> None:
        """Return once it is a learner for good; it becomes a follower by itself when it has caught up. With another url
        it is reached there from now on. Only who leads may ask this and the next two. Raises InvalidArgument where
        another member has the id, Unavailable where it is not known whether it happens."""
        await self._change(lambda members: with_peer(members, peer))

    async def remove(self, id: int) -> None:
        """Return once it belongs to the group no more. Who leads may remove himself; then another one leads. Raises
        InvalidArgument where it is the last one, or there is none; Unavailable as above."""
        await self._change(lambda members: without(members, id))

    async def until_ready_without(self, id: int) -> None:
        """Return once enough of the others are there to go on without it; changes nothing. Raises as `remove`."""
        try:
            async with asyncio.timeout(_CHANGE_S):
                while not self._require_leading().is_ready_for(without(self._core.log.members, id)):
                    await self._turn_of_core()
        except TimeoutError:
            raise Unavailable(_TOO_FEW) from None

    async def until_voting(self, id: int) -> None:
        """Return once this member is no learner; changes nothing. Raises Unavailable."""
        try:
            async with asyncio.timeout(_CHANGE_S):
                while any(one.peer.id == id and not one.votes for one in self._core.log.members):
                    self._require_leading()
                    await self._turn_of_core()
        except TimeoutError:
            raise Unavailable(f"namenode {id} is not ready to lead: it has not caught up since it was added") from None

    async def transfer(self, id: int) -> None:
        """Have this member lead. Raises InvalidArgument where it is no follower, Unavailable where it has not caught up
        in time: then this one leads on."""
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
                        # Anew after each wait: two lists that differ by several voters can each have a leader.
                        members = changed(core.log.members)
                        if members == core.log.members:
                            return
                        if leading.is_ready_for(members):
                            break
                    await self._turn_of_core()
                index, term = leading.change_members(members), core.term
                self._turn()
                while self._leading is leading and core.log.committed < index:
                    await self._turn_of_core()
        except TimeoutError:
            raise Unavailable(_TOO_FEW) from None
        if core.log.committed < index or core.log.term_at(index) != term:
            raise Unavailable("another namenode leads the group, and may know of the change")

    async def _hand_over(self, name: str) -> None:
        """Return when another one leads, or this one goes on."""
        self._successor = self._connections.peer_named(name)
        self._require_leading().hand_over_to(name, self._clock())
        self._turn()
        while self._leading is not None and not self._leading.takes_entries:
            await self._turn_of_core()

    def _require_leading(self) -> Leading:
        """Raises Unavailable."""
        if self._leading is None:
            raise Unavailable("another namenode leads the group")
        return self._leading

    # --------------------------------------------------------------------------------------------------- turns

    @property
    def _leading(self) -> Leading | None:
        return None if self._is_deposed or self._ended.is_set() else self._core.leading

    async def _turn_of_core(self) -> None:
        self._turned.clear()
        await self._turned.wait()

    async def _pass_time(self) -> None:
        while True:
            self._core.tick(self._clock(), is_connected=self._connections.hears(self._core.leader))
            self._turn()
            self._trim()
            await asyncio.sleep(BEAT_S / 2)

    def _receive(self, peer: Peer, messages: Sequence[AnyMessage]) -> None:
        was_damaged = self._core.state.is_damaged
        for message in messages:
            if log.isEnabledFor(logging.DEBUG) and not isinstance(message, Beat | Heard):
                log.debug(event("heard", id=peer.id, message=described(message)))
            self._core.step(message, self._clock())
            if not self.is_newest and isinstance(message, Append | Beat):
                self.is_newest = self._core.log.has_commit_of(message.term)
        if self._core.state.is_damaged and not was_damaged:
            log.warning(event("this folder has gone back to an older state", action="no vote until it has caught up"))
        self._turn()

    def _turn(self) -> None:
        """Do what the core wants done."""
        core = self._core
        if core.leading is not self._led:  # before all else: others' entries may be where its own were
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
            if ready.messages:  # they go first: others have to write that, too, and then to answer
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
        self._notice()
        self._turned.set()

    def _written(self, error: Exception | None) -> None:
        self._check(error)
        if not self._ended.is_set():
            self._core.advance(self._clock())
            self._turn()

    def _check(self, error: BaseException | None) -> None:
        """Without any part of it this member cannot go on."""
        if error is not None:
            self._end(error)

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        def ended(task: asyncio.Task[None]) -> None:
            self._check(None if task.cancelled() else task.exception())

        self._tasks.spawn(work, name).add_done_callback(ended)

    def _notice(self) -> None:
        """Who belongs to the group, and who leads."""
        core = self._core
        now = core.log.members, (core.stage, core.term, core.leader)
        if self._known is None or now[0] is not self._known[0]:
            self._connections.speak_to([member.peer for member in present(now[0])])
        if self._known is None or now[1] != self._known[1]:
            self._tell()
        self._known = now
        if core.is_removed:
            self._end(InputOutput("this namenode was removed from its group: to add it anew, empty its folder"))
        if self._is_deposed and not core.is_writing:  # others may wait for its vote
            self._end(Deposed("another namenode may lead the group"))

    def _tell(self) -> None:
        core = self._core
        match core.stage:
            case Stage.LEADING:
                log.info(event("elected", id=self._own.id, term=core.term))
            case Stage.FOLLOWING if (leader := self._connections.peer_named(core.leader)) is not None:
                log.info(event("follows", leader=leader.id, term=core.term))
            case Stage.FOLLOWING:
                log.debug(event("nobody is known to lead", term=core.term))
            case Stage.TRYING:
                log.info(event("nobody leads", term=core.term))
            case Stage.ASKING:
                log.info(event("asks for votes", term=core.term))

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
            if leader is not None and self._core.snapshot_wanted:  # the last one was wanted until it was there
                try:
                    with staying_cancelled():
                        await self._snapshots.take(session, leader, self._install)
                except (DfsError, OSError) as error:
                    log.warning(event("no snapshot", leader=leader.id, reason=error, again_in_s=_FETCH_AGAIN_S))
                    await asyncio.sleep(_FETCH_AGAIN_S)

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
