"""The clocks that the parts of servers and mounts are given, so that tests can give them others."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple

from dfslib.runtime.stamps import Stamps


class Clock(NamedTuple):
    """`wall_ns`: for people, nanoseconds since the epoch; it may jump. `monotonic_s`: for intervals."""

    wall_ns: Callable[[], int]
    monotonic_s: Callable[[], float]


class Clocks(NamedTuple):
    """Those of a Clock, and `stamps`: for the age of what outlives the process."""

    wall_ns: Callable[[], int]
    monotonic_s: Callable[[], float]
    stamps: Stamps


def format_utc(time_ns: int) -> str:
    """A time of the wall clock, in whole seconds (RFC 3339)."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time_ns // 10**9))
