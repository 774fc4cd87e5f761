"""The thread that commits: it takes transactions in the order in which they are asked for, many at a time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from dfslib.namenode.metadata.engine import Txn
from dfslib.runtime.executor import Executor
from dfslib.runtime.tasks import settle

log = logging.getLogger("dfs.metadata")
T = TypeVar("T")

_GROUP_MAX: Final = 256
"""Functions in one commit; bounds the wait of the first one in a group, and how many requests go on in one turn of the
event loop: some 20 ms."""


class Queued(NamedTuple):
    fn: Callable[[Txn], Any]
    by: object
    future: asyncio.Future[Any]


class Settlement(NamedTuple):
    result: Any
    error: BaseException | None


class Target(Protocol):
    """Is called in that thread, and raises nothing."""

    def commit(self, group: Sequence[Queued]) -> list[Settlement]:
        """What the first ones of them have come to, one at least. With none: what was put off is to be done."""
        ...

    def due_in_s(self) -> float | None:
        """How long that may wait; None where nothing was put off."""
        ...

    def answering(self, answer: Callable[[], None]) -> Callable[[], object]:
        """What an event loop is to call, so that those of the last commit are answered in due time."""
        ...


class Sequencer:
    def __init__(self, target: Target, executor: Executor) -> None:
        self._target = target
        self._queue: queue.SimpleQueue[Queued | None] = executor.queue()
        self._lock = executor.lock()
        self._asked: dict[asyncio.AbstractEventLoop, list[Queued]] = {}
        """What gets into the queue when this turn of its event loop ends. A thread that is woken earlier takes turns
        with the loop at the interpreter's lock, many times for each request."""
        self.thread: Final = executor.thread(self._run, "metadata-writer", daemon=True)
        """To be started."""

    def ask(self, fn: Callable[[Txn], T], by: object) -> asyncio.Future[T]:
        """In any event loop; not behind `end`."""
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        with self._lock:
            if loop not in self._asked:
                loop.call_soon(self._hand_over, loop)
            self._asked.setdefault(loop, []).append(Queued(fn, by, future))
        return future

    def end(self) -> None:
        """The thread ends when all is done that was asked for, or put off."""
        with self._lock:
            loops = list(self._asked)
        for loop in loops:
            self._hand_over(loop)
        self._queue.put(None)

    def _hand_over(self, loop: asyncio.AbstractEventLoop) -> None:
        with self._lock:
            for request in self._asked.pop(loop, ()):
                self._queue.put(request)

    def _run(self) -> None:
        is_over = False
        while not is_over:
            group: list[Queued] = []
            with contextlib.suppress(queue.Empty):
                request = self._next()
                while request is not None:
                    group.append(request)
                    if len(group) == _GROUP_MAX:
                        break
                    request = self._queue.get_nowait()
                is_over = request is None
            while group:
                outcomes = self._target.commit(group)
                self._deliver(group[: len(outcomes)], outcomes)
                group = group[len(outcomes) :]
        if self._target.due_in_s() is not None:
            self._target.commit(())

    def _next(self) -> Queued | None:
        """Raises Empty where it is time for what was put off."""
        if (due_in_s := self._target.due_in_s()) is not None and due_in_s <= 0:
            self._target.commit(())
            due_in_s = self._target.due_in_s()
        return self._queue.get(timeout=None if due_in_s is None else max(due_in_s, 0))

    def _deliver(self, group: Sequence[Queued], outcomes: Sequence[Settlement]) -> None:
        by_loop: dict[asyncio.AbstractEventLoop, list[tuple[asyncio.Future[Any], Settlement]]] = {}
        for request, outcome in zip(group, outcomes, strict=True):
            by_loop.setdefault(request.future.get_loop(), []).append((request.future, outcome))
        for loop, ready in by_loop.items():
            try:
                loop.call_soon_threadsafe(self._target.answering(partial(_settle_all, ready)))
            except RuntimeError:  # the loop was closed: nobody waits for these any more
                log.warning("answers to %d transactions have no receiver", len(ready))


def _settle_all(outcomes: Sequence[tuple[asyncio.Future[Any], Settlement]]) -> None:
    """In the futures' event loop."""
    for future, (result, error) in outcomes:
        settle(future, result, error)
