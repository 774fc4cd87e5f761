"""Decides how long automatic snapshots are kept. Pure. Times are nanoseconds since the epoch."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from itertools import chain, zip_longest
from operator import attrgetter
from typing import Final, NamedTuple

MINUTE_NS: Final = 60 * 10**9
HOUR_NS: Final = 60 * MINUTE_NS
DAY_NS: Final = 24 * HOUR_NS
WEEK_NS: Final = 7 * DAY_NS

_BURST_GAP_NS: Final = MINUTE_NS
"""One client's deletes that follow each other more closely than this are one burst."""
_RECENT: Final = 16
_BURSTS_MAX: Final = 64
"""Both are per client."""
PINS_MAX: Final = 150
"""For all clients together. With the 43 periodic snapshots, these fit into the 200 places that clients leave free in
the table.
"""


class Pin(NamedTuple):
    """Keeps the snapshot that precedes a recursive delete at `time_ns`. `client` had made none for `quiet_ns`."""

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


def kept_pins(pins: Sequence[Pin], now_ns: int) -> list[Pin]:
    """Return the pins of the last week that belong to a client's latest deletes, or to the first delete of a burst.

    If there are too many, the clients that have the most lose some, and among equals the oldest pin goes. `pins` and
    the result are oldest first.
    """
    by_client: defaultdict[str, list[Pin]] = defaultdict(list)
    for pin in pins:
        if pin.time_ns > now_ns - WEEK_NS:
            by_client[pin.client].append(pin)
    ranked = sorted((-rank, pin) for own in by_client.values() for rank, pin in enumerate(_best_first(own)))
    return sorted(pin for _, pin in ranked[-PINS_MAX:])


def _best_first(pins: Sequence[Pin]) -> list[Pin]:
    """Return the pins to keep of one client, the most useful first.

    If there are too many bursts, the latest are kept, and those that followed the longest pauses.
    """
    firsts = [pin for pin in pins if pin.quiet_ns >= _BURST_GAP_NS]
    older = sorted(firsts[:-_RECENT], key=attrgetter("quiet_ns", "generation"))[_RECENT - _BURSTS_MAX :]
    in_turns = zip_longest(*(reversed(some) for some in (firsts[-_RECENT:], pins[-_RECENT:], older)))
    return [pin for pin in dict.fromkeys(chain.from_iterable(in_turns)) if pin is not None]


def dated_name(prefix: str, now_ns: int) -> bytes:
    """Return PREFIX-YYYYMMDD-HHMMSS, in UTC."""
    return time.strftime(f"{prefix}-%Y%m%d-%H%M%S", time.gmtime(now_ns // 10**9)).encode()
