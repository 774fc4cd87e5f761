"""Directories that are one mount's alone, for `/metrics`: of all mounts together, and of each."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from dfslib.namenode.sessions.delegations import Delegations
from dfslib.namenode.sessions.mounts import in_order
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.table import Sessions

MOUNTS_MAX: Final = 500
"""That have series of their own, six each: a scraper keeps every series, and nobody is answered while they are made."""
_LABELS: Final = ("mount", "id")


class DelegationsCollector(Collector):
    """At the time of the scrape."""

    def __init__(self, delegations: Delegations) -> None:
        self._delegations = delegations

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily | CounterMetricFamily]:
        known = self._delegations
        recalls = "Times that others had a mount give a directory back"
        fences = "Directories that were taken from evicted mounts"
        untold = "Changes that mounts have completed themselves and are still to tell"
        lost = "Files with errors of such changes that no program has been told of"
        return [
            GaugeMetricFamily("dfs_delegations", "Exclusive leases on directories", value=known.counts().total()),
            CounterMetricFamily("dfs_delegation_recalls", recalls, value=known.recalls),
            CounterMetricFamily("dfs_delegation_fences", fences, value=known.fences),
            GaugeMetricFamily("dfs_delegation_untold", untold, value=known.untold),
            GaugeMetricFamily("dfs_delegation_lost", lost, value=known.lost),
        ]


class MountsCollector(Collector):
    """The first mounts that `dfs status` lists, at the time of the scrape."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions

    def describe(self) -> list[GaugeMetricFamily]:
        return []

    def collect(self) -> list[GaugeMetricFamily | CounterMetricFamily]:
        families: list[GaugeMetricFamily | CounterMetricFamily] = [
            GaugeMetricFamily("dfs_mount_connected", "1 while the mount has a connection", labels=_LABELS),
            GaugeMetricFamily("dfs_mount_delegations", "Directories that are the mount's alone", labels=_LABELS),
            CounterMetricFamily("dfs_mount_recalls", "Times that it was to give one back", labels=_LABELS),
            CounterMetricFamily("dfs_mount_fences", "Those that were taken when it was evicted", labels=_LABELS),
            GaugeMetricFamily("dfs_mount_untold", "Changes that it is still to tell", labels=_LABELS),
            GaugeMetricFamily("dfs_mount_lost", "Its files with errors that no program was told of", labels=_LABELS),
        ]
        mounts, directories = in_order(self._sessions), self._sessions.delegations.counts()
        fences = {name: one.directories for name, one in self._sessions.evictions.recent().items()}
        for one in mounts[:MOUNTS_MAX]:
            labels = mount_labels(one)
            is_connected = one.connection is not None
            values = is_connected, directories[one.id], one.recalls, fences.get(one.name, 0), one.untold, one.lost
            for family, value in zip(families, values, strict=True):
                family.add_metric(labels, value)
        return [GaugeMetricFamily("dfs_mounts", "Mounts that have a session", value=len(mounts)), *families]


def mount_labels(session: Session) -> tuple[str, str]:
    """A mount names itself, so two may have one name. The session's id would tell them apart, but it is what a mount
    resumes its session with: a hash stands for it."""
    return printable(session.name), blake2b(session.id.encode(), digest_size=8).hexdigest()


def printable(name: str) -> str:
    """Replace control characters, of which the format escapes only the newline."""
    return "".join(letter if letter.isprintable() else "?" for letter in name)
