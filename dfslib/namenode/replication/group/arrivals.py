"""Marks requests that arrived within the leader lease. They may read the store even if the lease then lapses.

When such a request arrived, the store had every acknowledged change, and it only ever receives committed ones. So each
later state is one that the tree had during the request (Ongaro, 2014, 6.4: reads by ReadIndex). A busy leader loses its
lease for a moment now and then, and would otherwise fail requests in progress.

Changes that mounts have not flushed are not in the store. A request waits for them, or for the end of the mount's
session to be committed, which needs a leader.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True)
class _Arrival:
    is_under_way: bool
    """A task started by the request inherits its context, and may outlive it."""


_ARRIVAL: Final[ContextVar[_Arrival | None]] = ContextVar("arrival", default=None)


@contextmanager
def within_lease() -> Iterator[None]:
    """Record, for the duration of the block, that the current request arrived while the leader lease was valid."""
    arrival = _Arrival(is_under_way=True)
    token = _ARRIVAL.set(arrival)
    try:
        yield
    finally:
        arrival.is_under_way = False
        _ARRIVAL.reset(token)


def came_within_lease() -> bool:
    """Return whether the current request arrived while the leader lease was valid, and is still in progress."""
    arrival = _ARRIVAL.get()
    return arrival is not None and arrival.is_under_way
