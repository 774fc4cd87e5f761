"""Requests that have come while this namenode was sure to lead: they may read its store whatever becomes of the lease.

The store had all that was acknowledged when such a request came, and gets nothing but what the group has for good. So
each later state of it is one that the tree had while the request lasted (Ongaro, 2014, 6.4: reads by ReadIndex). A busy
leader is without its lease for a moment now and then, and would else refuse what it has begun.

What mounts have not told yet is not in the store. A namenode that stops waiting for that while it has no lease takes
this right from all requests that have come before (`Delegations.doubted_s`).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final


@dataclass(slots=True)
class _Arrival:
    came_s: float
    is_under_way: bool
    """A task that the request has begun has its context, and may outlive it."""


_ARRIVAL: Final[ContextVar[_Arrival | None]] = ContextVar("arrival", default=None)


@contextmanager
def within_lease(now_s: float) -> Iterator[None]:
    """Around a request that asks one question, once it has come and the lease was found to hold. `now_s`: monotonic."""
    arrival = _Arrival(now_s, is_under_way=True)
    token = _ARRIVAL.set(arrival)
    try:
        yield
    finally:
        arrival.is_under_way = False
        _ARRIVAL.reset(token)


def came_within_lease(after_s: float) -> bool:
    """Whether the caller works for such a request, which has come later than that."""
    arrival = _ARRIVAL.get()
    return arrival is not None and arrival.is_under_way and arrival.came_s > after_s
