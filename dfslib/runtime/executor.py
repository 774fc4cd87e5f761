"""The interface that creates threads and synchronization primitives, so that the simulator can replace them.

`asyncio.to_thread` does not need it, because those threads belong to the event loop.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any


class Executor(ABC):
    """Creates objects that behave like the standard library's. Use them only in its threads and the event loop."""

    @abstractmethod
    def thread(self, run: Callable[[], object], name: str, *, daemon: bool) -> threading.Thread:
        """Return a thread that is not started yet. If `daemon`, the process exits without waiting for it."""

    @abstractmethod
    def pool(self, threads: int, name: str) -> ThreadPoolExecutor:
        """Return a pool of at most `threads` threads, whose names start with `name`."""

    @abstractmethod
    def lock(self) -> threading.Lock:
        """Return a new lock."""

    @abstractmethod
    def reentrant_lock(self) -> threading.RLock:
        """Return a new reentrant lock."""

    @abstractmethod
    def condition(self, lock: threading.RLock | None = None) -> threading.Condition:
        """Return a condition variable that uses `lock`, or a reentrant lock of its own."""

    @abstractmethod
    def event(self) -> threading.Event:
        """Return an event that is not set."""

    @abstractmethod
    def semaphore(self, holders: int) -> threading.BoundedSemaphore:
        """Return a semaphore that admits `holders` threads at a time."""

    @abstractmethod
    def queue(self) -> SimpleQueue[Any]:
        """Return an empty, unbounded queue."""
