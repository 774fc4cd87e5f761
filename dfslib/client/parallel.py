"""Run transfers in parallel, with shared progress reporting, rate limiting and cancellation."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterable
from contextvars import copy_context
from typing import Final, Self

Task = Callable[[], None]
Progress = Callable[[int, int, str], None]
"""Called after each chunk with (bytes done, total bytes, path) for the whole call, by one thread at a time."""

_JOIN_S: Final = 2.0
"""How long to wait for all workers to stop. One that is stuck on a dead server is abandoned; it is a daemon thread."""


class Stopped(Exception):
    """This transfer was cancelled, by the user or because another transfer failed."""


class Tally:
    """State shared by parallel transfers: the byte count for `progress`, the rate limit and the stop flag."""

    def __init__(self, progress: Progress | None, rate_bytes_s: int | None = None) -> None:
        self._progress = progress
        self._rate_bytes_s = rate_bytes_s
        self._free_at_s = 0.0
        """The monotonic time at which the rate limit allows more bytes."""
        self._lock = threading.Lock()
        self._done = 0
        self._total = 0
        self._stop = threading.Event()

    def expect(self, count: int) -> None:
        """Add `count` bytes, which may be negative, to the total that progress reports show."""
        with self._lock:
            self._total += count

    def add(self, count: int, path: str) -> None:
        """Report `count` transferred bytes of `path` as progress, and wait as the rate limit requires.

        `count` is negative when a transfer restarts. Raises Stopped if the transfers were cancelled.
        """
        self.skip(count, path)
        self.pace(count)

    def skip(self, count: int, path: str) -> None:
        """Record progress without applying the rate limit, for example for holes."""
        self.check()
        with self._lock:
            self._done += count
            if self._progress is not None:
                self._progress(self._done, self._total, path)

    def pace(self, count: int) -> None:
        """Wait as long as the rate limit requires for `count` bytes, without recording progress."""
        self.check()
        if self._rate_bytes_s is not None and count > 0:
            self._await_turn(count / self._rate_bytes_s)

    def _await_turn(self, duration_s: float) -> None:
        now = time.monotonic()
        with self._lock:
            self._free_at_s = max(self._free_at_s, now) + duration_s
            pause_s = self._free_at_s - now
        self._stop.wait(pause_s)
        self.check()

    def check(self) -> None:
        """Raise Stopped if the transfers were cancelled."""
        if self._stop.is_set():
            raise Stopped

    def stop(self) -> None:
        self._stop.set()


class Workers:
    """Runs tasks in up to `jobs` threads, with a bounded queue. A context manager, used by one thread.

    The first exception of a task stops the others, and `submit`, `drain` or the end of the block raises it. An
    exception in the block (KeyboardInterrupt) stops them as well.
    """

    def __init__(self, jobs: int, tally: Tally) -> None:
        self._jobs = jobs
        self._tally = tally
        self._todo: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self._failures: list[BaseException] = []
        self._finished = threading.Semaphore(0)
        # Not Thread.join: if KeyboardInterrupt ends it, it considers a running thread stopped (Python 3.11).
        self._exited = threading.Semaphore(0)
        self._threads = self._pending = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        try:
            if error is None:
                self.drain()
        finally:
            if self._pending:
                self._tally.stop()
            for _ in range(self._threads):
                self._todo.put(None)
            deadline = time.monotonic() + _JOIN_S
            for _ in range(self._threads):
                self._exited.acquire(timeout=max(0.0, deadline - time.monotonic()))
        if isinstance(error, Stopped) and self._failures:
            raise self._failures[0]

    def submit(self, task: Task) -> None:
        """Queue a task. Waits while the queue is full."""
        self._wait(2 * self._jobs - 1)
        self._pending += 1
        self._todo.put(task)
        if self._threads < min(self._jobs, self._pending):
            self._threads += 1  # first: the thread may already run when `start` is interrupted
            threading.Thread(target=copy_context().run, args=[self._work], daemon=True).start()

    def drain(self) -> None:
        """Wait for all submitted tasks."""
        self._wait(0)

    def _wait(self, pending_max: int) -> None:
        while self._pending > pending_max and not self._failures:
            self._finished.acquire()
            self._pending -= 1
        if self._failures:
            raise self._failures[0]

    def _work(self) -> None:
        while (task := self._todo.get()) is not None:
            try:
                self._tally.check()
                task()
            except Stopped:
                pass
            except BaseException as error:  # noqa: BLE001  raised again in the submitting thread
                self._failures.append(error)
                self._tally.stop()
            self._finished.release()
        self._exited.release()


def run_all(tasks: Iterable[Task], jobs: int, tally: Tally) -> None:
    """Run `tasks` in `jobs` threads. The first exception cancels the other tasks and is re-raised."""
    with Workers(jobs, tally) as workers:
        for task in tasks:
            workers.submit(task)
