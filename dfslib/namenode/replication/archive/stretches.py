"""Converts ranges of logged commits to archived segments, so that a restore can use them like any other.

They come from a standby datanode, or from the log of a quarantined store. Each starts with a `LogHeader`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from dfslib.namenode.replication.log.local import Stretch
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.store.checkpoint_format import (
    RUNS_KEPT,
    Commit,
    FileName,
    Header,
    lineage_in,
    name_of,
    timeline_begun_in,
    write_journal,
)
from dfslib.runtime.logs import event
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.tree.transactions.hash_chain import RUNS, decode_timelines, timelines_of
from dfslib.tree.transactions.history import Timeline
from dfslib.wire.undecodable import UNDECODABLE
from dfslib.wire.versions import VersionNumber

log = logging.getLogger("dfs.checkpoint")


class LogHeader(msgspec.Struct, frozen=True, array_like=True):
    """The header of a range of logged commits: the cluster, epoch, format and timelines of their store.

    `cluster_id` is empty if the store has no cluster yet.
    """

    cluster_id: str
    epoch: int
    format: VersionNumber
    runs: tuple[Timeline, ...]


class Commits(NamedTuple):
    """Consecutive commits of one epoch. `header` describes the store after the last of them."""

    header: LogHeader
    commits: list[Commit]

    @property
    def is_self_contained(self) -> bool:
        """Whether these commits start from an empty store, as those of a new cluster or of a restore do."""
        return bool(self.commits) and _starts_empty(self.commits[0])

    @property
    def is_unfinished_restore(self) -> bool:
        return _starts_restore(self.commits[0]) and not any((keys.RESTORING, None) in one for _, one in self.commits)

    def archive_header(self) -> Header:
        about, (first, _), last = self.header, self.commits[0], self.commits[-1]
        head, run = lineage_in(last), timeline_begun_in(self.commits[0])
        time_ns, before = 0 if head is None else head.time_ns, b"" if run is None else run.before
        return Header(
            "journal",
            about.cluster_id,
            about.epoch,
            first,
            last[0],
            time_ns,
            about.format,
            (),
            head,
            about.runs,
            before,
        )


def describe(txn: ReadTxn) -> bytes:
    """Return the encoded `LogHeader` of a store."""
    cluster = records.get_cluster(txn)
    cluster_id, epoch = ("", 0) if cluster is None else (cluster.cluster_id, cluster.epoch)
    return msgspec.msgpack.encode(LogHeader(cluster_id, epoch, records.get_format(txn), timelines_of(txn)[-RUNS_KEPT:]))


def encode_commit(record: Record) -> bytes:
    """Return the MessagePack of a record's `Commit`, without decoding its writes."""
    return msgspec.msgpack.encode((record.head.number, msgspec.Raw(record.data)))


def decode_commit(record: Record) -> Commit:
    return record.head.number, msgspec.msgpack.decode(record.data, type=list[tuple[bytes, bytes | None]])


def split_epochs(header: LogHeader, commits: Iterable[Commit]) -> list[Commits]:
    """Split commits wherever a new cluster, a restore or a forced open starts an epoch. Raises InputOutput."""
    parts = [Commits(header, [])]
    is_restoring = False
    for commit in commits:
        writes, before = dict(commit[1]), header
        if (runs := writes.get(RUNS)) is not None:
            header = replace(header, runs=decode_timelines(runs)[-RUNS_KEPT:])
        if (data := writes.get(keys.CLUSTER)) is not None:
            cluster = records.decode_cluster(data)
            header = LogHeader(cluster.cluster_id, cluster.epoch, cluster.format, header.runs)
        if _starts_empty(commit) or (header.epoch != before.epoch and not is_restoring):
            parts.append(Commits(header, []))
        if keys.RESTORING in writes:
            is_restoring = _starts_restore(commit)
        parts[-1] = Commits(header, parts[-1].commits)
        parts[-1].commits.append(commit)
    return [part for part in parts if part.commits]


def from_standby(payloads: Iterator[bytes]) -> list[Commits]:
    """Decode one file of a standby datanode's log, up to the first record that is missing."""
    commits: list[Commit] = []
    try:
        header = msgspec.msgpack.decode(next(payloads, b""), type=LogHeader)
        for payload in payloads:
            commit = msgspec.msgpack.decode(payload, type=Commit)
            if commits and commit[0] != commits[-1][0] + 1:
                break
            commits.append(commit)
    except UNDECODABLE as error:
        log.warning(event("cannot read a file of the standby log", reason=error))
        return []
    return split_epochs(header, commits)


def from_local(stretch: Stretch) -> list[Commits]:
    try:
        header = msgspec.msgpack.decode(stretch.header, type=LogHeader)
    except UNDECODABLE:  # its segment was written without one
        return []
    return split_epochs(header, map(decode_commit, stretch.records))


def write_archived(parts: Iterable[Commits], target: Path) -> dict[FileName, Path]:
    """Write each usable part to `target` as an archived segment, and return the files. Raises OSError."""
    made: dict[FileName, Path] = {}

    def write(header: Header, commits: list[Commit]) -> None:
        path = made[name_of(header)] = target / str(name_of(header))
        with path.open("wb") as file:
            write_journal(file, header, commits)

    for part in parts:
        if part.header.cluster_id and not part.is_unfinished_restore:
            header = part.archive_header()
            write(header, part.commits)
            if part.is_self_contained:
                write(Header("checkpoint", header.cluster_id, header.epoch, 0, header.first - 1, 0, header.format), [])
    return made


def _starts_empty(commit: Commit) -> bool:
    return commit[0] == 1 or _starts_restore(commit)


def _starts_restore(commit: Commit) -> bool:
    mark = dict(commit[1]).get(keys.RESTORING)
    return mark is not None and not records.decode_restoring(mark).set_aside
