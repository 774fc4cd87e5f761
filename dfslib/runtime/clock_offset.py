"""Estimates how far a peer's wall clock is from this one, from the times that its messages carry."""

from __future__ import annotations

from collections import deque
from typing import Final

_SAMPLES: Final = 3
_VALID_S: Final = 600.0
"""An idle mount sends nothing, and its clock may have been corrected meanwhile."""


class ClockOffset:
    """Estimates the offset between one peer's wall clock and ours from the timestamps in its messages.

    Network delay makes the peer's clock look slow, so the recent sample closest to zero is used.
    """

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque(maxlen=_SAMPLES)

    def add(self, peer_ms: int, own_ns: int, now_s: float) -> None:
        """Record a sample: the peer's wall clock time in a message, and our own when that arrived.

        `peer_ms` is 0 if the message had no time, and is then ignored. `now_s` is the monotonic time.
        """
        if peer_ms:
            self._samples.append((now_s, peer_ms / 1e3 - own_ns / 1e9))

    def ahead_s(self, now_s: float) -> float:
        """Return the seconds by which the peer's clock is ahead of ours; 0 without recent samples."""
        return min((ahead_s for at_s, ahead_s in self._samples if now_s - at_s < _VALID_S), key=abs, default=0.0)
