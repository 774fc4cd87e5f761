"""The namenode's `/metrics`. Each namenode has its own registry, because tests run several in one process."""

from __future__ import annotations

from collections.abc import Callable

from prometheus_client import CollectorRegistry, Counter, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from dfslib.namenode.access.limits import BYTES, REQUESTS, SESSIONS
from dfslib.namenode.api.http.traffic import Traffic
from dfslib.namenode.cluster.health.facts import Facts
from dfslib.namenode.cluster.health.metrics import health_metrics, project_metrics
from dfslib.namenode.replication.archive.shipper import Shipper
from dfslib.namenode.replication.group.metrics import GroupCollector
from dfslib.namenode.sessions.metrics import ExclusiveLeasesCollector, MountsCollector
from dfslib.namenode.sessions.table import Sessions
from dfslib.wire.group import GroupBody
from dfslib.wire.messages import DfBody, MetadataBody


class Metrics:
    def __init__(
        self,
        facts: Callable[[], Facts],
        df: Callable[[], DfBody],
        metadata: Callable[[], MetadataBody],
        shipper: Shipper,
        group: Callable[[], GroupBody],
        sessions: Sessions,
        traffic: Traffic,
    ) -> None:
        self._registry = CollectorRegistry()
        self._registry.register(GroupCollector(group, leads=True))
        self._registry.register(_ClusterCollector(facts, df))
        self._registry.register(_ArchiveCollector(metadata, shipper))
        self._registry.register(ExclusiveLeasesCollector(sessions))
        self._registry.register(MountsCollector(sessions))
        self._registry.register(traffic)
        self.traffic = traffic
        requests = Counter("dfs_namenode_requests", "Requests answered", ["method", "status"], registry=self._registry)
        self._labelled = requests.labels
        self._counters: dict[tuple[str, int], Counter] = {}
        self.requests = 0
        limited = "Requests and sessions refused because a client exceeded a limit"
        self._refusals = Counter("dfs_namenode_limited", limited, ["limit"], registry=self._registry)
        for limit in (REQUESTS, BYTES, SESSIONS):
            self._refusals.labels(limit)

    def count(self, method: str, status: int) -> None:
        self.requests += 1
        counter = self._counters.get((method, status))
        if counter is None:
            counter = self._counters[method, status] = self._labelled(method, str(status))
        counter.inc()

    def refused(self, limit: str) -> None:
        self._refusals.labels(limit).inc()

    def text(self) -> bytes:
        return generate_latest(self._registry)


class _ClusterCollector(Collector):
    """The cluster's state at the time of the scrape."""

    def __init__(self, facts: Callable[[], Facts], df: Callable[[], DfBody]) -> None:
        self._facts = facts
        self._df = df

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily]:
        nodes = GaugeMetricFamily("dfs_datanodes", "Datanodes by state", labels=["state"])
        facts = self._facts()
        cluster = facts.cluster
        for state in ("alive", "suspect", "draining", "dead"):
            nodes.add_metric([state], sum(node.state == state for node in cluster.nodes))
        garbage = GaugeMetricFamily("dfs_garbage_blocks", "Blocks to be deleted", value=cluster.garbage_blocks)
        df = self._df()
        values = [
            GaugeMetricFamily(f"dfs_{name}", meaning, value=getattr(df, field))
            for name, meaning, field in (
                ("capacity_bytes", "Bytes of the live datanodes' volumes", "capacity"),
                ("used_bytes", "Bytes used by blocks", "used"),
                ("available_bytes", "Bytes of file data that can still be stored", "available"),
                ("files_bytes", "Total size of all files", "bytes"),
                ("files", "Files, links and all other inodes except directories", "files"),
                ("directories", "Directories", "directories"),
            )
        ]
        return [*health_metrics(facts), nodes, garbage, *values, *project_metrics(facts.projects)]


class _ArchiveCollector(Collector):
    """The state of the metadata archive on the datanodes. To get an age, subtract a timestamp from the current time."""

    def __init__(self, metadata: Callable[[], MetadataBody], shipper: Shipper) -> None:
        self._metadata = metadata
        self._shipper = shipper

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily | CounterMetricFamily]:
        metadata, shipper = self._metadata(), self._shipper
        gauges = (
            ("copied_timestamp_seconds", "Time up to which all changes are archived", metadata.copied_until or 0),
            ("copies", "Datanodes with a complete metadata archive", shipper.complete()),
            ("log_copies", "Datanodes that have each change before it is acknowledged", int(bool(metadata.log_copy))),
            ("copy_bytes", "Compressed size of one metadata archive", shipper.shipped_bytes()),
            ("checked_timestamp_seconds", "Time of the last successful metadata check", metadata.checked or 0),
            ("checking", "1 while a full metadata check is running", int(metadata.checking)),
            ("damaged", "1 if damaged metadata was quarantined", int(bool(metadata.damage))),
            ("held", "1 after a restore, while nothing is deleted from the datanodes", int(metadata.held)),
        )
        return [
            *(GaugeMetricFamily(f"dfs_metadata_{name}", meaning, value=value) for name, meaning, value in gauges),
            CounterMetricFamily(
                "dfs_metadata_copy_failures", "Failed uploads of the metadata archive", value=shipper.failures
            ),
        ]
