"""Polls briefly for a program's next request instead of sleeping.

`ls -l` or a loop over `stat` sends its next request microseconds after a reply. Waking the mount again for each one
costs more CPU time than this wait.
"""

from __future__ import annotations

import select
from collections.abc import Callable
from typing import Final

_POLL_S: Final = 80e-6
"""Enough for the caller to wake up on another CPU and to make its next system call."""
_SKIPS_MAX: Final = 64
"""If callers are slow or share the mount's CPU, only one wait in this many is wasted."""


class BusyPoll:
    """Waits for a descriptor by polling, and backs off while that is in vain."""

    def __init__(self, monotonic_s: Callable[[], float]) -> None:
        self._monotonic_s = monotonic_s
        self._poll = select.poll()
        self._skips = self._skips_left = 0

    def register(self, descriptor: int) -> None:
        self._poll.register(descriptor, select.POLLIN)

    def arrives_soon(self) -> bool:
        """Return whether the descriptor is readable, after blocking the thread for at most 80 µs."""
        if self._skips_left:
            self._skips_left -= 1
            return False
        end_s = self._monotonic_s() + _POLL_S
        while not self._poll.poll(0):
            if self._monotonic_s() > end_s:
                self._skips_left, self._skips = self._skips, min(2 * self._skips + 1, _SKIPS_MAX)
                return False
        self._skips = 0
        return True
