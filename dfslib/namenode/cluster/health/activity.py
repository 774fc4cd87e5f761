"""Recent request and byte counts for the charts on the status page."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from dfslib.model import NodeId
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.wire.messages import ActivityBody

EVERY_S: Final = 5.0
_KEPT: Final = 180
"""Samples kept: a quarter of an hour."""


class Activity:
    """Keeps a recent history of requests answered and of bytes stored and sent, by sampling counters.

    The counters are per process, so one that has shrunk is taken to have restarted at 0.
    """

    def __init__(self, registry: Registry, requests: Callable[[], int]) -> None:
        self._registry = registry
        self._requests = requests
        self._answered = 0
        self._traffic: dict[NodeId, tuple[int, int]] = {
            node.id: (node.stored_bytes, node.sent_bytes) for node in registry.all()
        }
        self._kept: deque[tuple[int, int, int]] = deque(maxlen=_KEPT)

    async def run_once(self) -> None:
        answered, before = self._requests(), self._traffic
        self._traffic = {node.id: (node.stored_bytes, node.sent_bytes) for node in self._registry.all()}
        stored = sum(_grown(before.get(node, (0, 0))[0], now[0]) for node, now in self._traffic.items())
        sent = sum(_grown(before.get(node, (0, 0))[1], now[1]) for node, now in self._traffic.items())
        self._kept.append((answered - self._answered, stored, sent))
        self._answered = answered

    def body(self) -> ActivityBody:
        requests, stored, sent = ([values[column] for values in self._kept] for column in range(3))
        return ActivityBody(EVERY_S, requests, stored, sent)


def _grown(before: int, now: int) -> int:
    return now - before if now >= before else now
