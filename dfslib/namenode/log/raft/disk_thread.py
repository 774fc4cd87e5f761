"""The thread in which a member's log waits for its disk: an executor takes twice as long for each write."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from queue import SimpleQueue
from typing import NamedTuple

from dfslib.runtime.executor import Executor


class _Work(NamedTuple):
    function: Callable[[], object]
    done: Callable[[Exception | None], None]


class DiskThread:
    """Does one thing after the other."""

    def __init__(self, executor: Executor) -> None:
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[_Work | None] = executor.queue()
        self._thread = executor.thread(self._run, "group log", daemon=True)
        self._thread.start()

    def do(self, function: Callable[[], object], done: Callable[[Exception | None], None]) -> None:
        """`done` is called in the event loop, with what `function` has raised."""
        self._queue.put(_Work(function, done))

    def _run(self) -> None:
        while (work := self._queue.get()) is not None:
            error = None
            try:
                work.function()
            except Exception as raised:  # noqa: BLE001 - whoever asked is told
                error = raised
            self._loop.call_soon_threadsafe(work.done, error)

    def end(self) -> None:
        """Wait until all is done. Not in the event loop."""
        self._queue.put(None)
        self._thread.join()
