"""Assigns the slots in which the metadata stores the results of a session's changes (operations/once.py).

A slot is used again once the client has acknowledged its answer, so a session needs about as many keys as it has
concurrent changes, and none of them has to expire. NFSv4.1 has such a table too (RFC 8881, section 2.10.6).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

_ANSWERED_MAX: Final = 1 << 16
"""The limit on unacknowledged results. The oldest go first: so many were answered after them that they have arrived."""


class ResultSlots:
    def __init__(self) -> None:
        self._running: dict[int, int] = {}
        self._answered: OrderedDict[int, int] = OrderedDict()
        """Both map a request's number to its slot. The oldest answer comes first."""
        self._free: list[int] = []

    def load(self, stored: Mapping[int, int]) -> None:
        """Take over the slots that an earlier process has stored, by the numbers of their requests."""
        self._answered.update(sorted(stored.items()))
        self._free = sorted(set(range(max(stored.values(), default=0))).difference(stored.values()))

    def take(self, seq: int) -> tuple[int, bool]:
        """Return the slot of a request that begins to run, and whether an earlier attempt has had it."""
        slot = self._running.get(seq, self._answered.pop(seq, None))
        is_retry = slot is not None
        if slot is None:
            slot = self._free.pop() if self._free else len(self._running) + len(self._answered)
        self._running[seq] = slot
        return slot, is_retry

    def answered(self, seq: int) -> None:
        """Record that a request has ended, so that it writes to its slot no more."""
        if seq in self._running:
            self._answered[seq] = self._running.pop(seq)
            if len(self._answered) > _ANSWERED_MAX:
                self._free.append(self._answered.popitem(last=False)[1])

    def acknowledged(self, below: int) -> None:
        """Free the slots of answered requests with lower numbers, up to the first that is still needed."""
        while self._answered and (oldest := next(iter(self._answered))) < below:
            self._free.append(self._answered.pop(oldest))
