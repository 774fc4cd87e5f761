"""The rate limit of rebalancing, which gives way to clients. No I/O."""

from __future__ import annotations

from typing import Final

_SHARE_MIN: Final = 1 / 8
"""The fraction of the limit that rebalancing always gets. A busy cluster needs its new disk too."""
_WINDOW_S: Final = 2.0
"""The period over which client traffic is measured. Datanodes report their traffic about once a second."""
_BURST_S: Final = 1.0


class Throttle:
    """A token bucket whose rate is the limit minus the traffic of clients. Rates are in bytes per second."""

    def __init__(self, limit: int) -> None:
        self.limit: Final = limit
        self.rate = float(limit)
        self._credit = 0.0
        self._own = 0
        """Bytes of ordered copies that have not appeared in the datanodes' traffic yet."""
        self._last_s: float | None = None
        self._window: tuple[float, int] | None = None

    def observe(self, traffic: int, now_s: float) -> None:
        """Refill the bucket. `traffic` is the sum of the datanodes' counters of bytes stored and sent."""
        if self._last_s is not None:
            self._credit = min(self._credit + self.rate * (now_s - self._last_s), self.rate * _BURST_S)
        self._last_s = now_s
        since_s, before = self._window = self._window or (now_s, traffic)
        if now_s - since_s >= _WINDOW_S:
            grown = max(0, traffic - before)  # counters restart with their datanode
            own = min(self._own, grown)
            self._own -= own
            self.rate = max(self.limit * _SHARE_MIN, self.limit - (grown - own) / (now_s - since_s))
            self._window = (now_s, traffic)

    @property
    def is_open(self) -> bool:
        """Whether another copy may start."""
        return self._credit > 0

    def spend(self, size: int) -> None:
        self._credit -= size
        self._own += size

    def idle(self) -> None:
        """Record that no rebalancing copy is running, so that all further traffic counts as that of clients.

        Otherwise the bytes expected from failed copies would hide some of it.
        """
        self._own = 0
