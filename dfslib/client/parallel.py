"""Several transfers at once, the count of their bytes, and how they are stopped together."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterable
from typing import Final

Task = Callable[[], None]
Progress = Callable[[int, int, str], None]
"""Called with (bytes done, bytes in all, path) of the whole call, after each piece, by one thread at a time."""

_JOIN_S: Final = 2.0
"""What all workers together have to notice a stop. One that waits for a dead server is left behind: it is a daemon."""


class Stopped(Exception):
    """The user, or an error elsewhere, ended all transfers. Not an error of this one."""


class Tally:
    """Counts bytes for `progress`, holds all transfers together to `rate_bytes_s`, and carries the order to stop into
    every one."""

    def __init__(self, progress: Progress | None, rate_bytes_s: int | None = None) -> None:
        self._progress = progress
        self._rate_bytes_s = rate_bytes_s
        self._free_at_s = 0.0
        """When the bytes so far have had their time."""
        self._lock = threading.Lock()
        self._done = 0
        self._total = 0
        self._stop = threading.Event()

    def expect(self, count: int) -> None:
        """`count` more bytes are to come, or fewer where negative."""
        with self._lock:
            self._total += count

    def add(self, count: int, path: str) -> None:
        """`count` bytes of `path` are done; negative where they start over. Raises Stopped."""
        self.check()
        with self._lock:
            self._done += count
            if self._progress is not None:
                self._progress(self._done, self._total, path)
        self.pace(count)

    def pace(self, count: int) -> None:
        """As `add`, of bytes that count for the rate alone."""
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
        """Raise Stopped where that was ordered."""
        if self._stop.is_set():
            raise Stopped

    def stop(self) -> None:
        self._stop.set()


def run_all(tasks: Iterable[Task], jobs: int, tally: Tally) -> None:
    """Run `tasks` in `jobs` threads. Raises the first exception of any, when the others have stopped.

    An exception in this thread (KeyboardInterrupt) stops them as well.
    """
    todo: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
    failures: list[BaseException] = []
    count = 0
    for task in tasks:
        todo.put(task)
        count += 1
    # Not Thread.join: one that KeyboardInterrupt ends takes a thread that still runs for stopped (Python 3.11).
    ended = threading.Semaphore(0)
    started = 0
    for _ in range(min(jobs, count)):
        todo.put(None)
    try:
        for _ in range(min(jobs, count)):
            started += 1  # first: `start` waits for the thread, which may be at work when that wait is interrupted
            threading.Thread(target=_work, args=(todo, failures, tally, ended), daemon=True).start()
        while started:
            ended.acquire()
            started -= 1
    except BaseException:
        tally.stop()
        deadline = time.monotonic() + _JOIN_S
        for _ in range(started):
            ended.acquire(timeout=max(0.0, deadline - time.monotonic()))
        raise
    if failures:
        raise failures[0]


def _work(
    todo: queue.SimpleQueue[Task | None],
    failures: list[BaseException],
    tally: Tally,
    ended: threading.Semaphore,
) -> None:
    try:
        while (task := todo.get()) is not None:
            tally.check()
            task()
    except Stopped:
        pass
    except BaseException as error:  # noqa: BLE001  run_all raises it in the caller's thread
        failures.append(error)
        tally.stop()
    finally:
        ended.release()
