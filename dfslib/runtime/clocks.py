"""The clocks that are injected into servers and mounts, so that tests can replace them."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple


class Clock(NamedTuple):
    """A wall clock in nanoseconds since the epoch, which may jump, and a monotonic clock for intervals."""

    wall_ns: Callable[[], int]
    monotonic_s: Callable[[], float]


def format_utc(time_ns: int) -> str:
    """Format a wall clock time as RFC 3339 in UTC, in whole seconds."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time_ns // 10**9))
