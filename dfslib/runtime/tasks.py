"""Background work of a process: each task has an owner, and its failure is heard of."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from typing import Any, TypeVar

from dfslib.errors import Unavailable
from dfslib.runtime.logs import event, traceback_of

log = logging.getLogger("dfs.tasks")

T = TypeVar("T")


class Tasks:
    """Owns tasks that outlive the call that started them; they end when it is closed."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, coroutine: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """The task, for who also wants to know its outcome."""
        task = asyncio.create_task(coroutine, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error(event("task failed", name=task.get_name(), reason=repr(error)), exc_info=traceback_of(error))

    async def close(self) -> None:
        """End all of them, and those that they begin at their ends."""
        # From Python 3.12 on `gather` returns at once where all are done: `_ended` would never get its turn.
        while tasks := [task for task in self._tasks if not task.done()]:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


class HeldRequest:
    """A node's request that the namenode holds until it has something to say. The end of its connection tells that the
    node is lost, so the request outlives the cancellation of who waits for it, until the node has said good-bye."""

    def __init__(self) -> None:
        self._last: asyncio.Task[Any] | None = None

    async def answer(self, request: Coroutine[Any, Any, T]) -> T:
        """One at a time. Raises what the request does."""
        self._last = last = asyncio.create_task(request)
        # Not `asyncio.shield`: from Python 3.14 on that logs an error where the request fails behind its caller's end.
        last.add_done_callback(lambda _: last.cancelled() or last.exception())
        await asyncio.wait([last])
        return last.result()

    async def close(self) -> None:
        """End the one that is under way."""
        if self._last is not None:
            self._last.cancel()
            await asyncio.gather(self._last, return_exceptions=True)


def settle(future: asyncio.Future[T], result: T, error: BaseException | None = None) -> None:
    """Give a future its error, or without one its result; nothing where it has ended, as by its waiter's cancellation.
    In the future's event loop."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


@contextlib.contextmanager
def staying_cancelled() -> Iterator[None]:
    """Raise CancelledError where the task was cancelled within, whatever became of that: else a loop that goes on
    behind errors would be waited for for ever. An error in a `finally` takes a cancellation's place, and before Python
    3.12 `asyncio.wait_for` drops one that comes as the wait ends (CPython issue 86296)."""
    task = asyncio.current_task()
    assert task is not None
    cancelled = task.cancelling()
    try:
        yield
    finally:
        if task.cancelling() > cancelled:
            raise asyncio.CancelledError


async def for_each(items: Generator[T, None, None], take: Callable[[T], Awaitable[None]]) -> None:
    """Have a thread make the items, none of which is None, and `take` each before the next one is made. They are closed
    however this ends; behind a cancellation, once the thread is out of them. Raises what they and `take` do."""

    def close(made: asyncio.Future[T | None]) -> None:
        made.exception()  # nobody waits for it any more
        items.close()

    while True:
        making = asyncio.get_running_loop().run_in_executor(None, next, items, None)
        try:
            await asyncio.wait([making])
            if (item := making.result()) is None:
                return
            await take(item)
        except BaseException:
            if making.done():
                items.close()
            else:
                making.add_done_callback(close)
            raise


async def run_forever(run_once: Callable[[], Awaitable[object]], interval_s: float, what: str) -> None:
    """Call `run_once` every `interval_s` seconds; a round that fails is logged and the next one tried. What they go on
    failing with is told once."""
    told = ""
    while True:
        await asyncio.sleep(interval_s)
        try:
            with staying_cancelled():
                await run_once()
        except Exception as error:
            if told != repr(error):
                reason = event("background round failed", what=what, reason=repr(error), again_in_s=interval_s)
                passes = isinstance(error, Unavailable)  # another namenode may lead, or the datanodes are away
                log.log(logging.WARNING if passes else logging.ERROR, reason, exc_info=traceback_of(error))
            told = repr(error)
        else:
            told = ""
