"""A single thread that runs blocking disk calls for an event loop, with low latency.

A one-thread pool does the same with two futures, a condition and a semaphore per call, and still holds the GIL for them
after it has woken the loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, TypeVar

from dfslib.runtime.executor import Executor
from dfslib.runtime.tasks import settle

T = TypeVar("T")


class WorkerThread:
    """Runs functions in order in one thread, which starts on first use.

    Create and use it in one event loop, and close it before that loop.
    """

    def __init__(self, executor: Executor, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = executor.queue()
        self._thread = executor.thread(self._run, name, daemon=True)
        self._has_begun = False
        self._is_closed = False

    def call(self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Queue `function`, and return a future for its outcome. Raises RuntimeError after `close`.

        The function runs even if the future is cancelled.
        """
        if self._is_closed:
            raise RuntimeError("cannot run the call: the worker thread has been closed")
        if not self._has_begun:
            self._thread.start()
            self._has_begun = True
        outcome: asyncio.Future[T] = self._loop.create_future()
        self._calls.put((function, outcome))
        return outcome

    def close(self) -> None:
        """Wait for all queued calls and end the thread."""
        self._is_closed = True
        if self._has_begun:
            self._calls.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (call := self._calls.get()) is not None:
            function, outcome = call
            try:
                result = function()
            except Exception as error:  # noqa: BLE001  # passed to the caller
                self._loop.call_soon_threadsafe(settle, outcome, None, error)
            else:
                self._loop.call_soon_threadsafe(settle, outcome, result)
