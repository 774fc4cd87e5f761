"""Per-client rate limiting. The caller decides whether to delay or refuse a client that exceeds its rate."""

from __future__ import annotations

import math
from collections.abc import Callable
from ipaddress import IPv6Address
from typing import Final

_BURST_S: Final = 1.0
"""A client that has been idle may use this many seconds of its rate at once."""
_KNOWN_MIN: Final = 1 << 12


class Rate:
    """A rate limiter with a separate budget for each client, which allows a burst after a pause.

    It stores the time up to which each client has used its budget. Clients whose full burst is available again are
    dropped, so memory grows only with those active in the last few seconds.
    """

    def __init__(self, most: float, monotonic: Callable[[], float], burst_s: float = _BURST_S) -> None:
        """Allow each client `most` units per second; 0 means no limit."""
        self.most = most
        self._monotonic = monotonic
        self._burst_s = burst_s
        self._used_until_s: dict[str, float] = {}
        self._known_max = _KNOWN_MIN

    def __len__(self) -> int:
        return len(self._used_until_s)

    def take(self, payer: str, amount: float, max_wait_s: float) -> float:
        """Charge `amount` to a client, and return the seconds it must wait first (none if 0 or less).

        If the wait exceeds `max_wait_s`, nothing is charged.
        """
        if not payer or not self.most:
            return 0.0
        now_s = self._monotonic()
        used_until_s = max(self._used_until_s.get(payer, -math.inf), now_s - self._burst_s)
        wait_s = used_until_s - now_s
        if wait_s <= max_wait_s:
            self._used_until_s[payer] = used_until_s + amount / self.most
            if len(self._used_until_s) > self._known_max:
                self._forget(now_s - self._burst_s)
        return wait_s

    def _forget(self, until_s: float) -> None:
        self._used_until_s = {payer: used_s for payer, used_s in self._used_until_s.items() if used_s > until_s}
        self._known_max = max(_KNOWN_MIN, 2 * len(self._used_until_s))


def rate_limit_key(address: str) -> str:
    """Return the rate limit key for an IP address. For IPv6 it is the /64 network, which one client usually owns."""
    if ":" not in address:
        return address
    found = IPv6Address(address)
    return str(found.ipv4_mapped or IPv6Address(int(found) >> 64 << 64))
