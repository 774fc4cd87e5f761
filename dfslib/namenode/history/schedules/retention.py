"""Decides how long automatic snapshots are kept. Pure. Times are nanoseconds since the epoch."""

from __future__ import annotations

import time
from typing import Final, NamedTuple

MINUTE_NS: Final = 60 * 10**9
HOUR_NS: Final = 60 * MINUTE_NS
DAY_NS: Final = 24 * HOUR_NS
WEEK_NS: Final = 7 * DAY_NS


class Pin(NamedTuple):
    """Keeps the snapshot that preceded a recursive delete at `time_ns`, in a store from before format 11."""

    generation: int
    time_ns: int
    quiet_ns: int
    client: str = ""


def is_kept(created_ns: int, superseded_ns: int, now_ns: int) -> bool:
    """Return whether a periodic snapshot is kept. It stands for the interval until it was superseded (0: not yet).

    That interval must reach into the last hour, or contain a full hour of the last day or a midnight of the last week.
    """
    if not superseded_ns or superseded_ns > now_ns - HOUR_NS:
        return True
    if superseded_ns < created_ns:  # the clock was set back, so the interval may have been long
        return superseded_ns > now_ns - WEEK_NS
    return any(
        max(created_ns, now_ns - within_ns) < superseded_ns - superseded_ns % step_ns
        for step_ns, within_ns in ((HOUR_NS, DAY_NS), (DAY_NS, WEEK_NS))
    )


def dated_name(prefix: str, now_ns: int) -> bytes:
    """Return PREFIX-YYYYMMDD-HHMMSS, in UTC."""
    return time.strftime(f"{prefix}-%Y%m%d-%H%M%S", time.gmtime(now_ns // 10**9)).encode()
