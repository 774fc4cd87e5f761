"""Has a datanode keep each commit before it is acknowledged: the loss of the namenode's disk alone loses none.

What a datanode gets is what lies beside the store (recent.py): the commits that no copy of the metadata has yet. One
that does not answer within a second is left for another one, which is brought all of them. Where none follows, the
namenode goes on alone, and says so.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from random import Random
from typing import Final

from dfslib.errors import DfsError
from dfslib.model import NodeId
from dfslib.namenode.membership.registry import Datanode, Registry
from dfslib.namenode.recovery.log_queue import Gap, LogQueue, position_of
from dfslib.namenode.recovery.recent import Followed, Recent, Written, commit_in, read_written
from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.reusable_timeout import ReusableTimeout
from dfslib.runtime.tasks import for_each, staying_cancelled
from dfslib.transfer.log_connection import LogConnection, open_log
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.log import BATCH_BYTES, Append, Batch, Change, Keep

log = logging.getLogger("dfs.checkpoint")

_PATIENCE_S: Final = 1.0
"""For a datanode's answer while others wait for it, for another datanode to follow, and for the first one to come."""
_CATCH_UP_S: Final = 30.0
"""For an answer before that."""
_LOOK_EVERY_S: Final = 1.0
_FIRST_CHECKPOINT_S: Final = 20.0
"""Changes wait this long for a checkpoint that closes a gap. Clients give up on a request after 30 s."""
_AVOIDED_S: Final = 30.0
"""A datanode that failed is not asked again before, unless it is the only one."""


class _NotWanted(Exception):
    """Says why."""


class SecondLog:
    """`node`: the datanode that has all that is acknowledged, while there is one."""

    def __init__(
        self,
        session: PeerSession,
        recent: Recent,
        registry: Registry,
        epoch: Callable[[], int],
        monotonic: Callable[[], float],
        chance: Random,
        executor: Executor,
        *,
        copies: int | None,
    ) -> None:
        """`copies`: 0 or 1; None: 1 where the cluster has several datanodes, however many of them are away."""
        self._session = session
        self._recent = recent
        self._registry = registry
        self._epoch = epoch
        self._monotonic = monotonic
        self._chance = chance
        self._executor = executor
        self._copies = copies
        self._failed_s: dict[NodeId, float] = {}
        self._is_new = True
        """Until a datanode is there that can follow."""
        self._opened_s = monotonic()
        self._may_change = asyncio.Event()
        """Set once clients need not wait for that datanode any more."""
        self._ship: Callable[[], Awaitable[None]] | None = None
        self._was_followed = asyncio.Event()
        self._is_awaited = False
        """Whether answers wait until a datanode has what they tell of."""
        self._waiting: deque[tuple[int, Callable[[], object]]] = deque()
        """Such answers, by the commit that has to be there, in its order."""
        self._copied = 0
        """The last commit that a datanode has, with all before it."""
        self._end_of_patience: asyncio.TimerHandle | None = None
        self._more = asyncio.Event()
        self._idle = ReusableTimeout()
        self.node: NodeId | None = None

    @property
    def is_wanted(self) -> bool:
        if self._copies is None:
            return sum(not node.drained for node in self._registry.all()) > 1
        return self._copies > 0

    def opened(self) -> None:
        """The metadata is served from now on."""
        self._opened_s = self._monotonic()

    def await_checkpoint(self, ship: Callable[[], Awaitable[None]]) -> None:
        """Hold clients' changes until a datanode follows, and call `ship` to get there. For a store that opens with
        commits that are neither archived nor in the files beside it: no datanode can follow without a checkpoint."""
        self._ship = ship
        self._was_followed.clear()

    def await_first_follower(self) -> None:
        """Have answers wait for a copy from now on, if a datanode can follow for the first time."""
        if self._is_new and self._choose() is not None:
            self._is_new = False
            self._may_change.set()
            self._more.set()
            if not self._is_awaited:
                self._is_awaited = True
                self._begin_patience()

    async def before_change(self) -> None:
        """For a client's request. Clients are back sooner than datanodes when the metadata is opened, and commits
        cannot wait for those: they join by commits."""
        if self._ship is not None and self.is_wanted and (left_s := self._hold_left_s()) > 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._was_followed.wait()
        if self._may_change.is_set():
            return
        if self.is_wanted and self._registry.count:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._opened_s + _PATIENCE_S - self._monotonic()):
                    await self._may_change.wait()
            if not self._may_change.is_set():
                self._go_alone("no datanode has come that can follow its log")
        self._may_change.set()

    def _hold_left_s(self) -> float:
        return self._opened_s + _FIRST_CHECKPOINT_S - self._monotonic()

    def when_copied(self, number: int, answer: Callable[[], object]) -> None:
        """Call `answer` once a datanode has this commit and all before it, or none follows. On the event loop, once the
        commit is in the files."""
        self.await_first_follower()
        if not self._is_awaited or number <= self._copied:
            answer()
        else:
            self._waiting.append((number, answer))
            self._more.set()

    async def run(self) -> None:
        """Until cancelled."""
        try:
            while True:
                node = self._choose()
                if node is None:
                    self._more.clear()
                    await self._is_more()
                    continue
                try:
                    with staying_cancelled():
                        await self._bring(node)
                except Gap:
                    self._recent.unfollow()
                    await self._wait_out_gap()
                except _NotWanted as reason:
                    log.info(event("datanode is not to follow the log any more", node=node.id, reason=reason))
                    self._without(node)
                except (DfsError, OSError) as error:
                    if node.id not in self._failed_s:
                        told = event("datanode does not follow the log", node=node.id, url=node.url, reason=error)
                        log.warning(told)
                    self._without(node)
                finally:
                    self._recent.unfollow()
        finally:
            self._end_waiting()

    async def _wait_out_gap(self) -> None:
        if self._ship is None or self._hold_left_s() <= 0:
            if self._is_awaited:
                self._go_alone("commits are missing beside the store, until the next copy")
        else:
            self._end_waiting()  # only datanodes' joins wait here, and the checkpoint needs them
            await self._ship()
        await asyncio.sleep(_LOOK_EVERY_S)

    def _datanodes(self) -> list[Datanode]:
        return self._registry.alive(self._monotonic())

    def _choose(self) -> Datanode | None:
        """Who has not failed of late, if a datanode is to follow at all."""
        if not self.is_wanted or not (nodes := self._datanodes()):
            return None
        node = min(nodes, key=lambda node: self._failed_s.get(node.id, float("-inf")))
        rest_s = _AVOIDED_S if len(nodes) > 1 else _LOOK_EVERY_S
        return node if self._monotonic() - self._failed_s.get(node.id, float("-inf")) >= rest_s else None

    async def _bring(self, node: Datanode) -> None:
        """All that there is, and what comes to it. Raises what goes wrong."""
        queue = LogQueue(self._chance.randbytes(4).hex(), self._executor)
        there = await self._follow(queue)
        async with open_log(self._session, node.url, _PATIENCE_S) as connection:
            for file in there.files:
                await self._send_file(connection, queue, file)
            await self._send(connection, [Keep([queue.named(file.path.name) for file in there.files])])
            self._has(there.last)
            while self.node is None:
                await self._catch_up(connection, queue)
                self._is_awaited = True  # for what comes now; what was answered before is sent by the next line
                await self._catch_up(connection, queue)
                self._follows(node)
            looked_s = self._monotonic()
            while True:
                self._more.clear()
                await self._catch_up(connection, queue)
                is_idle = not await self._is_more()
                if is_idle or self._monotonic() - looked_s >= _LOOK_EVERY_S:  # it may have been revoked
                    self._require_there(node)
                    looked_s = self._monotonic()
                if is_idle:
                    await self._send(connection, [])

    async def _follow(self, queue: LogQueue) -> Followed:
        """Raises Gap: then a datanode keeps what it has of an earlier connection, which may be more. OSError."""
        there = self._recent.follow(queue)
        if there is None or await asyncio.to_thread(self._recent.has_gap, there):
            raise Gap
        return there

    async def _catch_up(self, connection: LogConnection, queue: LogQueue) -> None:
        """Return once the datanode has all that was in the queue when this began, and more."""
        is_all = False
        while not is_all:
            changes, last = queue.take()
            is_all = not queue.bytes
            if changes:
                await self._send(connection, changes)
                self._has(last)

    def _require_there(self, node: Datanode) -> None:
        """Raise _NotWanted where this datanode is not to follow any more."""
        if not self.is_wanted or node.id not in [one.id for one in self._datanodes()]:
            raise _NotWanted("it is away, or the cluster has no other one")

    async def _is_more(self) -> bool:
        """Wait for it; False where it is time to see whether the datanode is there."""
        try:
            with self._idle.of(_LOOK_EVERY_S):
                return await self._more.wait()
        except TimeoutError:
            return False

    async def _send_file(self, connection: LogConnection, queue: LogQueue, file: Written) -> None:
        with suppress(FileNotFoundError):  # a datanode has all of it by now
            await for_each(_appends(file, queue.named(file.path.name)), lambda one: self._send(connection, [one]))

    async def _send(self, connection: LogConnection, changes: list[Change]) -> None:
        """Return once it is on the datanode's disk."""
        await connection.send(Batch(self._epoch(), changes), _CATCH_UP_S if self.node is None else _PATIENCE_S)

    def _has(self, last: int) -> None:
        self._copied = max(self._copied, last)
        while self._waiting and self._waiting[0][0] <= self._copied:
            self._waiting.popleft()[1]()

    def _follows(self, node: Datanode) -> None:
        """Unless patience has ended meanwhile, and answers did not wait."""
        if not self._is_awaited:
            return
        self.node = node.id
        self._was_followed.set()
        self._ship = None
        self._failed_s.pop(node.id, None)
        self._stop_timer()
        log.info(event("datanode follows the log", node=node.id, url=node.url))

    def _without(self, node: Datanode) -> None:
        """It follows no more. Answers wait a little longer, for another one."""
        self._failed_s[node.id] = self._monotonic()
        self.node = None
        if self._is_awaited and self._end_of_patience is None:
            self._begin_patience()

    def _begin_patience(self) -> None:
        loop = asyncio.get_running_loop()
        self._end_of_patience = loop.call_later(_PATIENCE_S, self._go_alone, "no datanode follows its log")

    def _go_alone(self, reason: str) -> None:
        nodes = self._registry.all()
        is_stopping = any(node.leaving for node in nodes) and all(node.has_ended for node in nodes)  # datanodes first
        level = logging.WARNING if self.is_wanted and not is_stopping else logging.INFO
        log.log(level, event("the last changes are on the namenode's disk alone", reason=reason))
        self._end_waiting()

    def _end_waiting(self) -> None:
        self._stop_timer()
        self.node, self._is_awaited = None, False
        while self._waiting:
            self._waiting.popleft()[1]()

    def _stop_timer(self) -> None:
        if self._end_of_patience is not None:
            self._end_of_patience.cancel()
            self._end_of_patience = None


def _appends(file: Written, name: str) -> Generator[Append, None, None]:
    """Records of a file, so many together as are to be sent at a time. Only the last ones tell what they lead to: a
    part of what has filled a store leads nowhere. Raises OSError."""
    batch: list[bytes] = []
    size = 0
    for record in read_written(file):
        if batch and size + len(record) > BATCH_BYTES:
            yield Append(name, batch)
            batch, size = [], 0
        batch.append(record)
        size += len(record)
    if batch:
        yield Append(name, batch, position_of(name, commit_in(batch[-1])))
