"""The registry of live exporters. It does no I/O; callers pass in monotonic time in seconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dfslib.errors import ExporterAway, Unavailable
from dfslib.model import NodeId

_REMEMBERED_S: Final = 86_400.0
"""How long an offline exporter's address is remembered. Its directory stays in the tree until it is removed."""


@dataclass
class Exporter:
    """An exporter as of its latest heartbeat.

    - `url`: where the namenode reaches it. This is `own_url` unless it is relayed.
    - `relayed`: the reason for relaying, or "".
    - `public_url`: where clients reach it, or "" for through the namenode.
    - `life`: the random ID of its process.
    - `beat`: the number of heartbeats received.
    """

    id: NodeId
    url: str
    public_url: str
    life: str
    last_contact_s: float
    own_url: str
    relayed: str
    beat: int = 0
    has_ended: bool = False


class Exporters:
    """The exporters seen since this process started. Modify only on the event loop."""

    def __init__(self, silent_s: float) -> None:
        """Create an empty registry, in which an exporter counts as offline after `silent_s` without a heartbeat."""
        self._silent_s = silent_s
        self._known: dict[NodeId, Exporter] = {}

    def record(self, exporter: Exporter) -> None:
        """Record a heartbeat. Raises Unavailable if another live process has the same ID or address."""
        now_s = exporter.last_contact_s
        before = self._known.get(exporter.id)
        if before is not None and before.life != exporter.life and self._is_online(before, now_s):
            raise Unavailable(f"this exporter already runs at {before.own_url}: each process needs its own --data-dir")
        if any(one.url == exporter.url and self._is_online(one, now_s) for one in self.all() if one.id != exporter.id):
            raise Unavailable(f"another exporter is already registered at {exporter.url}")
        if before is None:
            self._known = {node: one for node, one in self._known.items() if now_s - one.last_contact_s < _REMEMBERED_S}
        exporter.beat = before.beat + 1 if before is not None else 1
        self._known[exporter.id] = exporter

    def lost(self, exporter: Exporter) -> bool:
        """Mark an exporter offline after it stopped or disconnected. Return False if a newer heartbeat has arrived."""
        known = self._known.get(exporter.id)
        if known is None or known.beat != exporter.beat:
            return False
        known.has_ended = True
        return True

    def find(self, node: NodeId) -> Exporter | None:
        return self._known.get(node)

    def all(self) -> list[Exporter]:
        return list(self._known.values())

    def is_online(self, node: NodeId, now_s: float) -> bool:
        exporter = self._known.get(node)
        return exporter is not None and self._is_online(exporter, now_s)

    def require(self, node: NodeId, now_s: float) -> Exporter:
        """Return a live exporter, or raise ExporterAway."""
        exporter = self._known.get(node)
        if exporter is None or not self._is_online(exporter, now_s):
            raise ExporterAway(f"the machine that exports these files is offline ({node[:8]})")
        return exporter

    def _is_online(self, exporter: Exporter, now_s: float) -> bool:
        return not exporter.has_ended and now_s - exporter.last_contact_s < self._silent_s
