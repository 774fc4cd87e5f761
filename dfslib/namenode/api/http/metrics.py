"""The namenode's `/metrics`. Each namenode has its own registry, because tests run several in one process."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from dfslib.namenode.access.limits import BYTES, REQUESTS, SESSIONS, Limits
from dfslib.namenode.api.http.traffic import Traffic
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.cluster.health.facts import Facts
from dfslib.namenode.cluster.health.metrics import health_metrics, project_metrics
from dfslib.namenode.cluster.health.status import MetadataStatus
from dfslib.namenode.replication.archive.shipper import Shipper


class Metrics:
    def __init__(self, collectors: Iterable[Collector], traffic: Traffic, limits: Limits) -> None:
        self._registry = CollectorRegistry()
        for collector in (*collectors, traffic, _LimitsCollector(limits)):
            self._registry.register(collector)
        self.traffic = traffic
        self._answered: Counter[tuple[str, int]] = Counter()
        self._registry.register(_RequestsCollector(self._answered))

    @property
    def requests(self) -> int:
        return self._answered.total()

    def count(self, method: str, status: int) -> None:
        self._answered[method, status] += 1

    def text(self) -> bytes:
        return generate_latest(self._registry)


class _RequestsCollector(Collector):
    def __init__(self, answered: Counter[tuple[str, int]]) -> None:
        self._answered = answered

    def collect(self) -> list[CounterMetricFamily]:
        family = CounterMetricFamily("dfs_namenode_requests", "Requests answered", labels=["method", "status"])
        for (method, status), count in self._answered.items():
            family.add_metric([method, str(status)], count)
        return [family]


class _LimitsCollector(Collector):
    def __init__(self, limits: Limits) -> None:
        self._limits = limits

    def collect(self) -> list[CounterMetricFamily]:
        meaning = "Requests and sessions refused because a client exceeded a limit"
        family = CounterMetricFamily("dfs_namenode_limited", meaning, labels=["limit"])
        for limit in (REQUESTS, BYTES, SESSIONS):
            family.add_metric([limit], self._limits.refusals[limit])
        return [family]


class ClusterCollector(Collector):
    """The cluster's state at the time of the scrape."""

    def __init__(self, facts: Callable[[], Facts], blocks: BlockLayer) -> None:
        self._facts = facts
        self._blocks = blocks

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily]:
        nodes = GaugeMetricFamily("dfs_datanodes", "Datanodes by state", labels=["state"])
        facts = self._facts()
        cluster = facts.cluster
        for state in ("alive", "suspect", "draining", "dead"):
            nodes.add_metric([state], sum(node.state == state for node in cluster.nodes))
        garbage = GaugeMetricFamily("dfs_garbage_blocks", "Blocks to be deleted", value=cluster.garbage_blocks)
        df = self._blocks.df()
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


class ArchiveCollector(Collector):
    """The state of the metadata archive on the datanodes. To get an age, subtract a timestamp from the current time."""

    def __init__(self, metadata: MetadataStatus, shipper: Shipper) -> None:
        self._metadata = metadata
        self._shipper = shipper

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily | CounterMetricFamily]:
        metadata, shipper = self._metadata.body(), self._shipper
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
