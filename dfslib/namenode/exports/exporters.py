"""Which exporters are there. Without I/O: what is heard goes in, with the time on a monotonic clock in seconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dfslib.errors import ExporterAway, Unavailable
from dfslib.model import NodeId

_REMEMBERED_S: Final = 86_400.0
"""Where one was that is away; its directory in the tree says that there was one, until that is removed."""


@dataclass
class Exporter:
    """`url`: where the namenode asks it, which is its `own_url` unless `relayed` says why not. `public_url`: where
    clients do; empty for the namenode's own. `life`: the name of its process. `beat` counts what was heard of it."""

    id: NodeId
    url: str
    public_url: str
    life: str
    heard_s: float
    own_url: str
    relayed: str
    beat: int = 0
    has_ended: bool = False


class Exporters:
    """Those that have come since this process started. Changed on the event loop alone."""

    def __init__(self, silent_s: float) -> None:
        """`silent_s`: who is not heard for so long is away."""
        self._silent_s = silent_s
        self._known: dict[NodeId, Exporter] = {}

    def heard(self, exporter: Exporter) -> None:
        """Raises Unavailable where another process has its identity, or another exporter its address."""
        now_s = exporter.heard_s
        before = self._known.get(exporter.id)
        if before is not None and before.life != exporter.life and self._is_there(before, now_s):
            raise Unavailable(f"another process is this exporter, at {before.own_url}: each needs a state of its own")
        if any(one.url == exporter.url and self._is_there(one, now_s) for one in self.all() if one.id != exporter.id):
            raise Unavailable(f"another exporter is at {exporter.url}")
        if before is None:
            self._known = {node: one for node, one in self._known.items() if now_s - one.heard_s < _REMEMBERED_S}
        exporter.beat = before.beat + 1 if before is not None else 1
        self._known[exporter.id] = exporter

    def lost(self, exporter: Exporter) -> bool:
        """Its connection broke, or it says good-bye; whether that is the last that was heard."""
        known = self._known.get(exporter.id)
        if known is None or known.beat != exporter.beat:
            return False
        known.has_ended = True
        return True

    def find(self, node: NodeId) -> Exporter | None:
        return self._known.get(node)

    def all(self) -> list[Exporter]:
        return list(self._known.values())

    def is_there(self, node: NodeId, now_s: float) -> bool:
        exporter = self._known.get(node)
        return exporter is not None and self._is_there(exporter, now_s)

    def require(self, node: NodeId, now_s: float) -> Exporter:
        """Raises ExporterAway."""
        exporter = self._known.get(node)
        if exporter is None or not self._is_there(exporter, now_s):
            raise ExporterAway(f"the machine that has these files is away ({node[:8]})")
        return exporter

    def _is_there(self, exporter: Exporter, now_s: float) -> bool:
        return not exporter.has_ended and now_s - exporter.heard_s < self._silent_s
