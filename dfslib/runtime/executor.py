"""The port to a host's threads: what starts them, and makes what they wait for.

`asyncio.to_thread` needs none: its threads are those of the event loop.
"""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any


class Executor(ABC):
    """What it makes behaves as the standard library's class does, and is for its own threads and the event loop's."""

    @abstractmethod
    def thread(self, run: Callable[[], object], name: str, *, daemon: bool) -> threading.Thread:
        """One that is yet to be started. `daemon`: the process ends without waiting for it."""

    @abstractmethod
    def pool(self, threads: int, name: str) -> ThreadPoolExecutor:
        """So many at most, whose names begin with this one."""

    @abstractmethod
    def lock(self) -> threading.Lock:
        """One that nobody holds."""

    @abstractmethod
    def reentrant_lock(self) -> threading.RLock:
        """One that its holder may take again."""

    @abstractmethod
    def condition(self, lock: threading.RLock | None = None) -> threading.Condition:
        """Under that lock, or under a reentrant one of its own."""

    @abstractmethod
    def event(self) -> threading.Event:
        """One that is not set."""

    @abstractmethod
    def semaphore(self, holders: int) -> threading.BoundedSemaphore:
        """For so many at a time."""

    @abstractmethod
    def queue(self) -> SimpleQueue[Any]:
        """An empty one, without a bound."""
