"""Orders transactions into groups, and commits one group at a time.

The event loop dispatches a group at the end of its turn, or when the previous one is finished. It runs one or
two `Short` transactions itself, and leaves only the wait for the log to another thread, because waking a thread costs
more than such a transaction. All other groups, and the periodic flush, run in the commit thread.
"""

from __future__ import annotations

import asyncio
import logging
import queue
from collections.abc import Callable, Sequence
from functools import partial
from itertools import zip_longest
from operator import attrgetter
from typing import Any, Final, Protocol, TypeVar

import msgspec

from dfslib.runtime.executor import Executor
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import settle
from dfslib.tree.transactions.engine import Short, Txn

log = logging.getLogger("dfs.metadata")

T = TypeVar("T")


_GROUP_MAX: Final = 256
"""Transactions in one commit. It bounds the first one's wait, and the work of one turn of the event loop, to 20 ms."""
_SHORT_GROUP_MAX: Final = 2
"""With more waiting, the thread is faster: they share its wake-ups, and it hashes and writes while the loop serves."""
_BUSY_S: Final = 0.005
"""How soon the commit thread tries again if it has work of its own while the event loop is committing."""


class Queued(msgspec.Struct, frozen=True):
    fn: Callable[[Txn], Any]
    by: object
    future: asyncio.Future[Any]
    is_short: bool


class Settlement(msgspec.Struct, frozen=True):
    result: Any
    error: BaseException | None


_is_short: Final = attrgetter("is_short")

Finish = Callable[[list[Settlement]], None]
InThread = Callable[[Callable[[], None]], None]
"""Has a function run in the commit thread."""


class Target(Protocol):
    """The engine to which the sequencer passes batches of transactions. Calls never overlap, and raise nothing."""

    def commit(self, group: Sequence[Queued]) -> list[Settlement]:
        """Commit one or more transactions from the start of `group`, in the commit thread, and return their outcomes.

        If `group` is empty, flush the memtable instead.
        """
        ...

    def start(self, group: Sequence[Queued], in_thread: InThread, finish: Finish) -> bool:
        """Start committing `group` on the event loop, and call `finish` with the outcomes, from either thread.

        Returns False if the group must go through `commit` instead.
        """
        ...

    def due_in_s(self) -> float | None:
        """Return the time until the next flush, or None if there is nothing to flush."""
        ...

    def answering(self, answer: Callable[[], None]) -> Callable[[], object]:
        """Wrap `answer` in an event loop callback that runs it only once the last commit may be acknowledged."""
        ...


class Sequencer:
    def __init__(self, target: Target, executor: Executor) -> None:
        self._target = target
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = executor.queue()
        self._lock = executor.lock()
        """Guards the fields below."""
        self._waiting: list[Queued] = []
        self._scheduled: set[asyncio.AbstractEventLoop] = set()
        """The event loops that are about to call `_dispatch`."""
        self._is_busy = False
        self._is_ending = False
        self._deferred: Callable[[], None] | None = None
        self.thread: Final = executor.thread(self._run, "metadata-writer", daemon=True)
        """The commit thread, which the caller starts."""

    def ask(self, fn: Callable[[Txn], T], by: object) -> asyncio.Future[T]:
        """Queue a transaction from any event loop, and return the future of its result. Do not call it after `end`."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        with self._lock:
            self._waiting.append(Queued(fn, by, future, isinstance(fn, Short)))
            if not self._is_busy and loop not in self._scheduled:
                self._scheduled.add(loop)
                loop.call_soon(self._dispatch, loop)
        return future

    def end(self) -> None:
        """Make the commit thread exit once everything is committed and flushed. This needs no running event loop."""
        with self._lock:
            self._is_ending = True
        self._queue_deferred()
        self._jobs.put(None)

    def _dispatch(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
            self._scheduled.discard(loop)
            if self._is_busy or self._is_ending or not self._waiting:
                return
            self._is_busy = True
            is_short = len(self._waiting) <= _SHORT_GROUP_MAX and all(map(_is_short, self._waiting))
            short = list(self._waiting) if is_short else []
        if not short or not self._target.start(short, partial(self._defer, loop), self._finish):
            self._jobs.put(self._commit_waiting)

    def _defer(self, loop: asyncio.AbstractEventLoop, job: Callable[[], None]) -> None:
        """Queue a job for the thread once the loop has sent the commit to the standby, which has the longer way."""
        with self._lock:
            self._deferred = job
        loop.call_soon(self._queue_deferred)

    def _queue_deferred(self) -> None:
        with self._lock:
            job, self._deferred = self._deferred, None
        if job is not None:
            self._jobs.put(job)

    def _commit_waiting(self) -> None:
        self._flush_if_due()
        with self._lock:
            group = self._waiting[:_GROUP_MAX]
        self._finish(self._target.commit(group))

    def _flush_if_due(self) -> None:
        if (due_in_s := self._target.due_in_s()) is not None and due_in_s <= 0:
            self._target.commit(())

    def _finish(self, outcomes: Sequence[Settlement]) -> None:
        """Answer the first waiting transactions, and have the next group dispatched."""
        ready: dict[asyncio.AbstractEventLoop, list[tuple[asyncio.Future[Any], Settlement]]] = {}
        with self._lock:
            for request, outcome in zip_longest(self._waiting, outcomes):
                answers = ready.setdefault(request.future.get_loop(), [])
                if outcome is not None:
                    answers.append((request.future, outcome))
            del self._waiting[: len(outcomes)]
            for loop, answers in ready.items():  # under the lock, so that the next commit's cannot overtake these
                answer = self._target.answering(partial(_settle_all, answers)) if answers else None
                try:
                    loop.call_soon_threadsafe(self._continue, loop, answer)
                except RuntimeError:  # nobody waits on a closed loop
                    if answers:
                        log.warning(event("committed for a closed event loop", count=len(answers)))
            self._is_busy = False

    def _continue(self, loop: asyncio.AbstractEventLoop, answer: Callable[[], object] | None) -> None:
        if answer is not None:
            answer()
        self._dispatch(loop)

    def _run(self) -> None:
        while True:
            try:
                job = self._jobs.get(timeout=self._idle_timeout_s())
            except queue.Empty:
                job = None
            if job is not None:
                job()
            elif self._claim():
                if self._is_ending:
                    break
                self._flush_if_due()
                self._finish([])
        while self._waiting:
            self._commit_waiting()
        if self._target.due_in_s() is not None:
            self._target.commit(())

    def _idle_timeout_s(self) -> float | None:
        due_in_s = 0.0 if self._is_ending else self._target.due_in_s()
        return None if due_in_s is None else max(due_in_s, _BUSY_S if self._is_busy else 0)

    def _claim(self) -> bool:
        with self._lock:
            was_busy, self._is_busy = self._is_busy, True
        return not was_busy


def _settle_all(outcomes: Sequence[tuple[asyncio.Future[Any], Settlement]]) -> None:
    for future, outcome in outcomes:
        settle(future, outcome.result, outcome.error)
