"""Rate limiting for background work."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

_BURST_S: Final = 0.25
"""Limit on the credit saved up while idle, which bounds the burst after a pause."""


class Pace:
    """A byte rate limiter that several workers can share. Not thread-safe."""

    def __init__(self, bytes_per_s: float, monotonic: Callable[[], float]) -> None:
        self.bytes_per_s = bytes_per_s
        """May be changed at any time."""
        self._monotonic = monotonic
        self._free_s = float("-inf")

    def delay_s(self, count: int) -> float:
        """Charge `count` bytes to the rate limit, and return how many seconds to wait before continuing."""
        now = self._monotonic()
        self._free_s = max(self._free_s, now - _BURST_S) + count / self.bytes_per_s
        return max(0.0, self._free_s - now)
