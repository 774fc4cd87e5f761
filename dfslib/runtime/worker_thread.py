"""One thread that waits for a disk in place of an event loop, for calls that come one by one and are in a hurry.

A pool of one thread does the same with two futures, a condition and a semaphore for each call, and still holds the
interpreter's lock for them when it has woken the loop.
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
    """To be made and used in one event loop, and closed before that is. The thread begins with the first call."""

    def __init__(self, executor: Executor, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = executor.queue()
        self._thread = executor.thread(self._run, name, daemon=True)
        self._has_begun = False
        self._is_closed = False

    def call(self, function: Callable[[], T]) -> asyncio.Future[T]:
        """What it returns or raises. It is run behind those before it, also where nobody waits for it any more. Raises
        RuntimeError behind `close`."""
        if self._is_closed:
            raise RuntimeError("the thread has ended")
        if not self._has_begun:
            self._thread.start()
            self._has_begun = True
        outcome: asyncio.Future[T] = self._loop.create_future()
        self._calls.put((function, outcome))
        return outcome

    def close(self) -> None:
        """Return when all that was asked for is done."""
        self._is_closed = True
        if self._has_begun:
            self._calls.put(None)
            self._thread.join()

    def _run(self) -> None:
        while (call := self._calls.get()) is not None:
            function, outcome = call
            try:
                result = function()
            except Exception as error:  # noqa: BLE001 - for whoever waits
                self._loop.call_soon_threadsafe(settle, outcome, None, error)
            else:
                self._loop.call_soon_threadsafe(settle, outcome, result)
