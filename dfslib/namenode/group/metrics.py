"""A group's Prometheus metrics. The leader reports all members, and a follower only itself."""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from dfslib.namenode.health.facts import Facts
from dfslib.namenode.health.metrics import state_metrics
from dfslib.namenode.health.rules import assess
from dfslib.wire.group import GroupBody
from dfslib.wire.messages import ClusterBody


class GroupCollector(Collector):
    def __init__(self, group: Callable[[], GroupBody], *, leads: bool) -> None:
        self._group = group
        self._leads = leads

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily]:
        """Return no metrics for a single namenode."""
        namenodes = self._group().namenodes
        if not namenodes:
            return []
        lag = GaugeMetricFamily("dfs_group_lag", "Changes that a namenode of the group lacks", labels=["namenode"])
        for one in namenodes:
            if one.lag is not None:
                lag.add_metric([one.url if one.id is None else str(one.id)], one.lag)
        term = max(one.term for one in namenodes)
        return [
            GaugeMetricFamily("dfs_group_leads", "1 on the group's leader, 0 on the others", value=int(self._leads)),
            GaugeMetricFamily("dfs_group_term", "Grows whenever another namenode leads", value=term),
            lag,
        ]


class _NoLeaderCollector(Collector):
    """Reports the health in the place of a leader."""

    def collect(self) -> list[GaugeMetricFamily]:
        return state_metrics(assess(Facts(ClusterBody("", "", 0, "", 0, 0.0, 0, []), has_leader=False)))


def text_of_follower(group: GroupBody) -> bytes:
    registry = CollectorRegistry()
    registry.register(GroupCollector(lambda: group, leads=False))
    if not any(one.role == "leader" for one in group.namenodes):
        registry.register(_NoLeaderCollector())
    return generate_latest(registry)
