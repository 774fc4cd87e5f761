"""A group's Prometheus metrics. The leader reports all members, and a follower only itself."""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from dfslib.namenode.cluster.health.facts import Facts
from dfslib.namenode.cluster.health.metrics import state_metrics
from dfslib.namenode.cluster.health.rules import assess
from dfslib.wire.group import GroupBody
from dfslib.wire.messages import ClusterBody


class GroupCollector(Collector):
    def __init__(self, group: Callable[[], GroupBody], *, leads: bool) -> None:
        self._group = group
        self._leads = leads

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily]:
        """Return the group's leadership, term and lag metrics, or nothing for a namenode that is not in a group."""
        namenodes = self._group().namenodes
        if not namenodes:
            return []
        lag = GaugeMetricFamily(
            "dfs_group_lag", "Changes by which a namenode is behind the leader", labels=["namenode"]
        )
        for one in namenodes:
            if one.lag is not None:
                lag.add_metric([one.url if one.id is None else str(one.id)], one.lag)
        term = max(one.term for one in namenodes)
        return [
            GaugeMetricFamily("dfs_group_leads", "1 on the group's leader, 0 on the others", value=int(self._leads)),
            GaugeMetricFamily("dfs_group_term", "Election term, which increases with each new leader", value=term),
            lag,
        ]


class _NoLeaderCollector(Collector):
    """Exports the cluster health metrics from a follower while the group has no leader."""

    def collect(self) -> list[GaugeMetricFamily]:
        return state_metrics(assess(Facts(ClusterBody("", "", 0, "", 0, 0.0, 0, []), has_leader=False)))


def text_of_follower(group: GroupBody) -> bytes:
    registry = CollectorRegistry()
    registry.register(GroupCollector(lambda: group, leads=False))
    if not any(one.role == "leader" for one in group.namenodes):
        registry.register(_NoLeaderCollector())
    return generate_latest(registry)
