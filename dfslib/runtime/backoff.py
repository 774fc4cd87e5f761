"""The delays between the attempts of something that keeps failing. No I/O: the caller sleeps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

_CRASH_LOOP_S: Final = 60.0
"""A process that crashes sooner than this after its start is in a crash loop. It is also the longest delay."""


class Backoff:
    """Delays that start at `first_s` and double up to `longest_s`.

    `jitter` returns a random number from 0 to 1, as `Random.random` does. If given, each delay is shortened by up to
    half, so that processes that lost the same server do not all return at once.
    """

    def __init__(self, first_s: float, longest_s: float, jitter: Callable[[], float] | None = None) -> None:
        self._first_s = self._next_s = first_s
        self._longest_s = longest_s
        self._jitter = jitter

    def next_s(self) -> float:
        """Count a failure, and return how long to wait before the next attempt."""
        delay_s, self._next_s = self._next_s, min(2 * self._next_s, self._longest_s)
        return delay_s if self._jitter is None else delay_s * (0.5 + self._jitter() / 2)

    def reset(self) -> None:
        """Start again from the shortest delay, after a success."""
        self._next_s = self._first_s


def crash_delay_s(last_delay_s: float, uptime_s: float) -> float:
    """Return how long to wait before restarting a process that has crashed, given the wait before its last start."""
    return 0.0 if uptime_s >= _CRASH_LOOP_S else min(max(1.0, 2 * last_delay_s), _CRASH_LOOP_S)
