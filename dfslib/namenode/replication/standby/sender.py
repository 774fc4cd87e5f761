"""Keeps one datanode as a synchronous standby, so that losing the namenode's disk loses no acknowledged change.

The standby gets every commit that is not archived yet, while the namenode syncs its own log. One that does not answer
within a second is replaced. Without a standby the namenode commits locally, and reports that.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from random import Random
from typing import Final

from dfslib.errors import DfsError
from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.registry import Datanode, Registry
from dfslib.namenode.replication.log.tail import Trimmed
from dfslib.namenode.replication.standby.stream import StandbyStream
from dfslib.runtime.logs import event
from dfslib.runtime.reusable_timeout import ReusableTimeout
from dfslib.runtime.tasks import staying_cancelled
from dfslib.transfer.log_connection import LogConnection, open_log
from dfslib.transfer.peer_session import PeerSession
from dfslib.wire.log import Batch

log = logging.getLogger("dfs.checkpoint")

_TIMEOUT_S: Final = 1.0
"""How long clients wait for the standby's answer, for a replacement, and for the first datanode after a start."""
_CATCH_UP_S: Final = 30.0
"""The timeout for a datanode that is catching up, as long as no answer depends on it."""
_CHECK_EVERY_S: Final = 1.0
_FIRST_CHECKPOINT_S: Final = 20.0
"""Changes wait this long for a checkpoint that closes a gap. Clients give up on a request after 30 s."""
_AVOIDED_S: Final = 30.0
"""A datanode that has failed is not tried again sooner, unless it is the only one."""

OpenStream = Callable[[str, Callable[[], object]], StandbyStream]
"""Takes the last two arguments of `StandbyStream`."""


class _NotWanted(Exception):
    pass


class Standby:
    def __init__(
        self,
        session: PeerSession,
        open_stream: OpenStream,
        registry: Registry,
        monotonic: Callable[[], float],
        chance: Random,
        *,
        copies: int | None,
    ) -> None:
        """Replicate the log to a standby datanode if `copies` is 1, and not if it is 0.

        None means 1 if the cluster has several datanodes, reachable or not.
        """
        self._session = session
        self._open_stream = open_stream
        self._registry = registry
        self._monotonic = monotonic
        self._chance = chance
        self._copies = copies
        self._failed_s: dict[NodeId, float] = {}
        self._is_open = False
        self._is_new = True
        """True until the first datanode is available."""
        self._opened_s = monotonic()
        self._may_change = asyncio.Event()
        """Set once clients no longer have to wait for the first datanode."""
        self._ship: Callable[[], Awaitable[None]] | None = None
        self._was_followed = asyncio.Event()
        self._is_awaited = False
        """Whether answers wait until a datanode has their commit."""
        self._waiting: deque[tuple[int, Callable[[], object]]] = deque()
        """Those answers with their commit numbers, in order."""
        self._copied = 0
        """The last commit that a datanode has, along with all earlier ones."""
        self._timer: asyncio.TimerHandle | None = None
        self._more = asyncio.Event()
        self._idle = ReusableTimeout()
        self.node: NodeId | None = None
        """The datanode that has every acknowledged commit, if there is one."""

    @property
    def is_wanted(self) -> bool:
        if self._copies is None:
            return sum(not node.drained for node in self._registry.all()) > 1
        return self._copies > 0

    def opened(self) -> None:
        """Allow a standby to be chosen from now on. Call this when the metadata is about to be served."""
        self._opened_s, self._is_open = self._monotonic(), True

    def await_checkpoint(self, ship: Callable[[], Awaitable[None]]) -> None:
        """Delay clients' changes for a limited time until a standby has caught up, which first needs a checkpoint.

        Call this if the store opens with commits that are neither archived nor in the log. `ship` archives the
        checkpoint.
        """
        self._ship = ship
        self._was_followed.clear()

    def await_first_follower(self) -> None:
        """Start delaying commit acknowledgements for the standby, once the first datanode is available."""
        if self._is_new and self._choose() is not None:
            self._is_new = False
            self._may_change.set()
            self._more.set()
            if not self._is_awaited:
                self._is_awaited = True
                self._start_timer()

    async def before_change(self) -> None:
        """Delay a client's change just after a start, until a datanode is available.

        Clients return sooner than datanodes. Commits themselves cannot wait, because datanodes join by commits.
        """
        if self._ship is not None and self.is_wanted and (left_s := self._hold_left_s()) > 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._was_followed.wait()
        if self._may_change.is_set():
            return
        if self.is_wanted and self._registry.count:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._opened_s + _TIMEOUT_S - self._monotonic()):
                    await self._may_change.wait()
            if not self._may_change.is_set():
                self._go_alone("no datanode is available as the standby")
        self._may_change.set()

    def _hold_left_s(self) -> float:
        return self._opened_s + _FIRST_CHECKPOINT_S - self._monotonic()

    def when_copied(self, number: int, answer: Callable[[], object]) -> None:
        """Call `answer` once the standby has this locally durable commit, or there is no standby."""
        if self._is_new:
            self.await_first_follower()
        if not self._is_awaited or number <= self._copied:
            answer()
        else:
            self._waiting.append((number, answer))

    async def run(self) -> None:
        """Choose a standby datanode and stream the log to it, replacing it when it fails, until cancelled."""
        try:
            while True:
                node = self._choose()
                if node is None:
                    self._more.clear()
                    await self._wait_for_more()
                    continue
                try:
                    with staying_cancelled():
                        await self._feed(node)
                except Trimmed:
                    await self._wait_out_gap()
                except _NotWanted as reason:
                    log.info(event("datanode is no longer the standby", node=node.id, reason=reason))
                    self._without(node)
                except (DfsError, OSError) as error:
                    if node.id not in self._failed_s:
                        log.warning(event("datanode does not follow the log", node=node.id, url=node.url, reason=error))
                    self._without(node)
        finally:
            self._end_waiting()

    async def _wait_out_gap(self) -> None:
        """Pause while the log has a gap that only a new checkpoint can close, and request one if clients are waiting.

        Meanwhile the last standby keeps its commits, which may be more than the log has.
        """
        if self._ship is None or self._hold_left_s() <= 0:
            if self._is_awaited:
                self._go_alone("the log has a gap until the next checkpoint")
        else:
            self._end_waiting()  # only datanodes' joins wait here, and the checkpoint needs them
            await self._ship()
        await asyncio.sleep(_CHECK_EVERY_S)

    def _datanodes(self) -> list[Datanode]:
        return self._registry.alive(self._monotonic())

    def _choose(self) -> Datanode | None:
        """Return a live datanode that has not failed recently to be the standby, or None if none is needed or fit."""
        if not self._is_open or not self.is_wanted or not (nodes := self._datanodes()):
            return None
        node = min(nodes, key=lambda node: self._failed_s.get(node.id, float("-inf")))
        rest_s = _AVOIDED_S if len(nodes) > 1 else _CHECK_EVERY_S
        return node if self._monotonic() - self._failed_s.get(node.id, float("-inf")) >= rest_s else None

    async def _feed(self, node: Datanode) -> None:
        """Send the log to a datanode until that fails."""
        wake = partial(_set_from_any_thread, asyncio.get_running_loop(), threading.get_ident(), self._more)
        with closing(self._open_stream(self._chance.randbytes(4).hex(), wake)) as stream:
            async with open_log(self._session, node.url, _TIMEOUT_S) as connection:
                while self.node is None:
                    await self._catch_up(connection, stream, _CATCH_UP_S)
                    self._is_awaited = True  # for later commits; the next line sends those answered so far
                    await self._catch_up(connection, stream, _TIMEOUT_S)
                    self._promote(node)
                checked_s = self._monotonic()
                while True:
                    self._more.clear()
                    if (batch := stream.next_batch()) is not None:
                        await connection.send(batch, _TIMEOUT_S)
                        self._confirm(stream.position)
                    is_idle = not stream.has_more and not await self._wait_for_more()
                    if is_idle or self._monotonic() - checked_s >= _CHECK_EVERY_S:  # it may have been revoked
                        self._require_wanted(node)
                        checked_s = self._monotonic()
                    if is_idle:
                        await connection.send(Batch(stream.epoch, []), _TIMEOUT_S)

    async def _catch_up(self, connection: LogConnection, stream: StandbyStream, timeout_s: float) -> None:
        """Send log batches until the datanode has every commit that was durable when the last batch was read."""
        is_last = False
        while not is_last:
            batch = stream.next_batch()
            is_last = stream.is_current
            if batch is not None:
                await connection.send(batch, timeout_s)
            self._confirm(stream.position)

    def _require_wanted(self, node: Datanode) -> None:
        if not self.is_wanted or node.id not in [one.id for one in self._datanodes()]:
            raise _NotWanted("the standby is unreachable, or is the cluster's only datanode")

    async def _wait_for_more(self) -> bool:
        """Wait up to a second for new commits or a first datanode, and return False on timeout."""
        try:
            with self._idle.of(_CHECK_EVERY_S):
                return await self._more.wait()
        except TimeoutError:
            return False

    def _confirm(self, number: int) -> None:
        self._copied = max(self._copied, number)
        while self._waiting and self._waiting[0][0] <= self._copied:
            self._waiting.popleft()[1]()

    def _promote(self, node: Datanode) -> None:
        """Make a caught-up datanode the standby, unless commits were acknowledged without it after a timeout."""
        if not self._is_awaited:
            return
        self.node = node.id
        self._was_followed.set()
        self._ship = None
        self._failed_s.pop(node.id, None)
        self._stop_timer()
        log.info(event("datanode follows the log", node=node.id, url=node.url))

    def _without(self, node: Datanode) -> None:
        """Drop a failed standby. Commit acknowledgements wait up to a second more for a replacement."""
        self._failed_s[node.id] = self._monotonic()
        self.node = None
        if self._is_awaited and self._timer is None:
            self._start_timer()

    def _start_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_TIMEOUT_S, self._go_alone, "no datanode follows its log")

    def _go_alone(self, reason: str) -> None:
        nodes = self._registry.all()
        is_stopping = any(node.leaving for node in nodes) and all(node.has_ended for node in nodes)  # datanodes first
        level = logging.WARNING if self.is_wanted and not is_stopping else logging.INFO
        log.log(level, event("the last changes are only on the namenode's disk", reason=reason))
        self._end_waiting()

    def _end_waiting(self) -> None:
        self._stop_timer()
        self.node, self._is_awaited = None, False
        while self._waiting:
            self._waiting.popleft()[1]()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _set_from_any_thread(loop: asyncio.AbstractEventLoop, loop_thread: int, more: asyncio.Event) -> None:
    if threading.get_ident() == loop_thread:
        more.set()  # one turn of the loop sooner
    else:
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(more.set)
