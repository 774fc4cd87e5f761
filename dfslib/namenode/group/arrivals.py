"""Requests that have come while this namenode was sure to lead: they may read its store whatever becomes of the lease.

The store had all that was acknowledged when such a request came, and gets nothing but what the group has for good. So
each later state of it is one that the tree had while the request lasted (Ongaro, 2014, 6.4: reads by ReadIndex). A busy
leader is without its lease for a moment now and then, and would else refuse what it has begun.

What mounts have not flushed is not in the store. A request waits for it, and goes on without it only after the end of
the mount's session is committed, which takes a leader.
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
    """A task that the request has begun has its context, and may outlive it."""


_ARRIVAL: Final[ContextVar[_Arrival | None]] = ContextVar("arrival", default=None)


@contextmanager
def within_lease() -> Iterator[None]:
    """Around a request that asks one question, once it has come and the lease was found to hold."""
    arrival = _Arrival(is_under_way=True)
    token = _ARRIVAL.set(arrival)
    try:
        yield
    finally:
        arrival.is_under_way = False
        _ARRIVAL.reset(token)


def came_within_lease() -> bool:
    """Whether the caller works for such a request."""
    arrival = _ARRIVAL.get()
    return arrival is not None and arrival.is_under_way
