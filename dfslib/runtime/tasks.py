"""Background tasks: each has an owner, and its failure is logged."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from typing import Any, TypeVar

from dfslib.runtime.logs import event, traceback_of

log = logging.getLogger("dfs.tasks")

T = TypeVar("T")


class Tasks:
    """Owns tasks that outlive the call that started them, and cancels them on `close`."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, coroutine: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Start a task and return it. If it fails, the error is logged."""
        task = asyncio.create_task(coroutine, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error(event("task failed", name=task.get_name(), reason=repr(error)), exc_info=traceback_of(error))

    async def close(self) -> None:
        """Cancel and await all tasks, including any that they spawn while ending."""
        # Since Python 3.12, `gather` does not yield if all tasks are done, so `_ended` might never run.
        while tasks := [task for task in self._tasks if not task.done()]:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


class HeldRequest:
    """A node's long-poll request to the namenode, which survives the cancellation of its caller.

    The namenode takes a closed connection to mean that the node is lost, so the request must stay open until the node
    has announced that it is leaving.
    """

    def __init__(self) -> None:
        self._last: asyncio.Task[Any] | None = None

    async def answer(self, request: Coroutine[Any, Any, T]) -> T:
        """Run `request` and return its result or raise its error. Only one may run at a time."""
        self._last = last = asyncio.create_task(request)
        # Not `asyncio.shield`: since Python 3.14 it logs an error if the request fails after its caller is cancelled.
        last.add_done_callback(lambda _: last.cancelled() or last.exception())
        await asyncio.wait([last])
        return last.result()

    async def close(self) -> None:
        """Cancel and await the running request, if any."""
        if self._last is not None:
            self._last.cancel()
            await asyncio.gather(self._last, return_exceptions=True)


def settle(future: asyncio.Future[T], result: T, error: BaseException | None = None) -> None:
    """Complete a future with `error` if given, else with `result`, unless it is done. Call this in its event loop."""
    if future.done():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)


@contextlib.contextmanager
def staying_cancelled() -> Iterator[None]:
    """Raise CancelledError on exit if the task was cancelled inside the block, even if the cancellation was swallowed.

    Otherwise a loop that continues after errors would never stop. An error in a `finally` replaces a cancellation, and
    before Python 3.12 `asyncio.wait_for` drops one that arrives as the wait ends
    (https://github.com/python/cpython/issues/86296).
    """
    task = asyncio.current_task()
    assert task is not None
    cancelled = task.cancelling()
    try:
        yield
    finally:
        if task.cancelling() > cancelled:
            raise asyncio.CancelledError


async def for_each(items: Generator[T, None, None], take: Callable[[T], Awaitable[None]]) -> None:
    """Advance a blocking generator in a thread, and await `take` on each item before producing the next.

    No item may be None. The generator is always closed; after a cancellation, once the thread has left it. Errors of
    the generator and of `take` propagate.
    """

    def close(made: asyncio.Future[T | None]) -> None:
        made.exception()  # mark it as retrieved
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
