"""Strictly increasing timestamps whose age can be measured even if the wall clock jumps.

The wall clock may jump in either direction. The monotonic clock does not, but means nothing to the next process. So a
stamp is the wall clock time, or the last stamp plus one if that is greater, and its age comes from this process's
samples of both clocks. Stamps from before the process started count as new at its start.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from dfslib.runtime.clocks import Clock
from dfslib.runtime.executor import Executor

SAMPLE_EVERY_S: Final = 1.0


class Stamps:
    """Issues strictly increasing timestamps, and measures their age even if the wall clock jumps.

    Thread-safe, because transactions and the event loop both use it.
    """

    def __init__(self, clock: Clock, longest_s: float, executor: Executor) -> None:
        """Create a timestamp source. `longest_s` is the greatest age that `older_than` will be called with."""
        self._wall_ns, self._monotonic_s = clock
        self._longest_s = longest_s
        self._lock = executor.lock()
        self._last = clock.wall_ns()
        self._samples: deque[tuple[float, int]] = deque([(clock.monotonic_s(), self._last)])
        """Pairs of a monotonic time and the highest stamp issued by then."""

    def advance_past(self, stamp: int) -> None:
        """Make all future timestamps greater than `stamp`, the highest one found in the metadata store."""
        with self._lock:
            self._last = max(self._last, stamp)
            self._samples.append((self._monotonic_s(), self._last))

    def now(self) -> int:
        """Return a new timestamp, greater than all earlier ones and close to the Unix time in nanoseconds."""
        with self._lock:
            self._sample()
            self._last = max(self._last + 1, self._wall_ns())
            return self._last

    def older_than(self, age_s: float) -> int:
        """Return the highest timestamp known to be at least `age_s` seconds old, or -1 if there is none."""
        with self._lock:
            self._sample()
            limit = self._monotonic_s() - age_s
            found = -1
            for time_s, stamp in self._samples:
                if time_s > limit:
                    break
                found = stamp
            return found

    def _sample(self) -> None:
        """Record a reading of both clocks if one is due, and drop old readings. The caller must hold the lock."""
        now_s = self._monotonic_s()
        if now_s - self._samples[-1][0] < SAMPLE_EVERY_S:
            return
        self._samples.append((now_s, self._last))
        while len(self._samples) > 1 and self._samples[1][0] <= now_s - self._longest_s:
            self._samples.popleft()
