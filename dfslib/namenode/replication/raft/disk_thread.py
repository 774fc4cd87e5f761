"""The thread that writes the Raft log. A thread pool takes twice as long for each write."""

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
    """A dedicated thread that runs the Raft log's disk writes one at a time, in order."""

    def __init__(self, executor: Executor) -> None:
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[_Work | None] = executor.queue()
        self._thread = executor.thread(self._run, "group log", daemon=True)
        self._thread.start()

    def do(self, function: Callable[[], object], done: Callable[[Exception | None], None]) -> None:
        """Queue `function`. `done` is then called on the event loop with its exception, or None."""
        self._queue.put(_Work(function, done))

    def _run(self) -> None:
        while (work := self._queue.get()) is not None:
            error = None
            try:
                work.function()
            except Exception as raised:  # noqa: BLE001 - passed to the caller
                error = raised
            self._loop.call_soon_threadsafe(work.done, error)

    def end(self) -> None:
        """Finish the queued work and stop. It blocks, so do not call it on the event loop."""
        self._queue.put(None)
        self._thread.join()
