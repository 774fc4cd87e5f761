"""Retry deadlines and exponential backoff with jitter. `transport` decides which requests may be retried."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Final

import msgspec

from dfslib.runtime.backoff import Backoff

FIRST_PAUSE_S: Final = 0.05
"""The first backoff delay. A restarted namenode, or a connection closed while idle, recovers about this fast."""
LONGEST_PAUSE_S: Final = 2.0
"""The longest backoff delay. It is well below the time after which the namenode avoids a silent datanode, so that a
replacement is tried soon.
"""


class Timing(msgspec.Struct, frozen=True):
    """The clock, sleep function and random source for retries. Tests supply their own.

    `on_wait(reason, seconds_left)` is called before each pause, for example to notify the user.
    """

    clock: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep
    chance: Callable[[], float] = random.random
    on_wait: Callable[[str, float], None] = lambda _reason, _left: None


class Retries:
    """The backoff state of one call. The timeout counts from the first failure, and is reset by `progressed`."""

    def __init__(self, timeout_s: float, timing: Timing) -> None:
        self._timeout_s = timeout_s
        self._timing = timing
        self._deadline: float | None = None
        self._backoff = Backoff(FIRST_PAUSE_S, LONGEST_PAUSE_S, timing.chance)

    def progressed(self) -> None:
        """Reset the backoff and the deadline, because the server has responded."""
        self._deadline = None
        self._backoff.reset()

    def pause(self, reason: str) -> bool:
        """Sleep before the next attempt and return True, or return False immediately if the deadline has passed."""
        now = self._timing.clock()
        if self._deadline is None:
            self._deadline = now + self._timeout_s
        left = self._deadline - now
        if left <= 0:
            return False
        self._timing.on_wait(reason, left)
        self._timing.sleep(min(left, self._backoff.next_s()))
        return True
