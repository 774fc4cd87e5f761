"""The cluster's status for operators, without the assessment of its health."""

from __future__ import annotations

from itertools import islice
from typing import Final, Protocol

from dfslib.namenode.access.clients import Clients
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.exports.exporters import Exporters
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.recovery.startup.verifier import Verifier
from dfslib.namenode.replication.standby.sender import Standby
from dfslib.tree import keys, records
from dfslib.tree.exports import scan_exports
from dfslib.tree.lookup import path_of
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.version import VERSION
from dfslib.wire import routes
from dfslib.wire.attributes import format_replication
from dfslib.wire.group import GroupBody
from dfslib.wire.members import ExportBody
from dfslib.wire.messages import ClusterBody, MetadataBody, NodeBody, RepairBody

_GARBAGE_COUNTED: Final = 10_000
"""Garbage blocks are counted on every status request, so the count stops here."""


class Namenodes(Protocol):
    """Reports the members of the group. `NamenodeRoutes` implements it."""

    def status(self) -> GroupBody: ...


class ClusterStatus:
    def __init__(
        self, blocks: BlockLayer, metadata: MetadataStatus, clients: Clients, exporters: Exporters, namenodes: Namenodes
    ) -> None:
        self._blocks = blocks
        self._metadata = metadata
        self._clients = clients
        self._exporters = exporters
        self._namenodes = namenodes
        self._engine = blocks.context.engine
        self._registry = blocks.context.registry
        self._monotonic = blocks.context.clock.monotonic_s
        self._started_s = self._monotonic()

    def body(self) -> ClusterBody:
        blocks, cluster, replication = self._blocks, self._blocks.cluster, self._blocks.context.replication
        now, held = self._monotonic(), blocks.writer.held.reclaimable
        garbage = self._engine.read(_count_garbage) if cluster.is_readable else 0
        nodes = [
            NodeBody(
                id=node.id,
                state=self._registry.state(node, now).value,
                url=node.url,
                public_url=node.public_url,
                domain=node.domain,
                capacity=node.capacity,
                used=node.used,
                free=node.free,
                blocks=node.blocks,
                last_seen=node.last_seen_ns / 1e9,
                writable=self._registry.is_writable(node, now),
                slow=self._registry.is_slow(node, now),
                to_move=blocks.held_back(node.id) if node.drained else None,
                full=node.present and node.free + held.get(node.id, 0) <= node.full_at_bytes,
                reclaimable=held.get(node.id, 0),
            )
            for node in self._registry.all()
        ]
        return ClusterBody(
            cluster_id=cluster.id,
            version=VERSION,
            protocol=routes.PROTOCOL_VERSION,
            replication=format_replication(replication),
            min_replicas=blocks.context.required(replication),
            uptime_s=round(now - self._started_s, 3),
            garbage_blocks=garbage,
            repair=RepairBody(*blocks.repair.progress),
            metadata=self._metadata.body(),
            nodes=nodes,
            auth="" if not cluster.is_readable else "required" if self._clients.needs_token() else "open",
            exports=self._engine.read(self._exports) if cluster.is_readable else [],
            group=self._namenodes.status(),
            snapshot_bytes=blocks.writer.held.snapshot_bytes,
            erasure_saved_bytes=blocks.erasure.last.saved_bytes,
        )

    def _exports(self, txn: ReadTxn) -> list[ExportBody]:
        """Return the exports, sorted by path."""
        now = self._monotonic()
        found = []
        for ino, record in scan_exports(txn):
            path = path_of(txn, ino)
            if path is None:  # it was removed
                continue
            exporter = self._exporters.find(record.exporter)
            state = "alive" if self._exporters.is_online(record.exporter, now) else "away"
            url, relayed = (exporter.own_url, bool(exporter.relayed)) if exporter is not None else ("", False)
            found.append(ExportBody(path.decode("utf-8", "replace"), record.exporter, state, url, relayed))
        return sorted(found, key=lambda one: one.path)


class MetadataStatus:
    """Reports the state of the metadata, of its verification, and of its archive and standby log.

    `relies_on_own_disk` says that the operator accepts having the latest commits on this disk only.
    """

    def __init__(
        self, blocks: BlockLayer, recovery: Recovery, standby: Standby, verifier: Verifier, *, relies_on_own_disk: bool
    ) -> None:
        self._blocks = blocks
        self._recovery = recovery
        self._standby = standby
        self._verifier = verifier
        self._relies_on_own_disk = relies_on_own_disk

    def body(self) -> MetadataBody:
        cluster, verifier = self._recovery.cluster, self._verifier
        quarantined = verifier.marker.set_aside
        stored, logged = self._blocks.context.engine.positions if cluster.state is State.OPEN else (None, None)
        return MetadataBody(
            state=cluster.state.value,
            detail=self._recovery.detail or verifier.detail,
            copied_until=_seconds(cluster.copied_until_ns),
            restored_until=_seconds(cluster.restored_until_ns),
            held=self._recovery.safe_mode.held,
            checked=_seconds(verifier.marker.checked_ns or None),
            checking=verifier.is_checking,
            damage=f"{quarantined.reason}; it was moved to {quarantined.folder}" if quarantined is not None else "",
            log_copy=self._standby.node or "",
            log_alone=self._standby.is_wanted and self._standby.node is None,
            small_files=self._blocks.deferral.metadata_only_bytes,
            logged=logged,
            stored=stored,
            copied=cluster.copied,
            small_files_alone=self._relies_on_own_disk,
        )


def _seconds(time_ns: int | None) -> float | None:
    return None if time_ns is None else time_ns / 1e9


def _count_garbage(txn: ReadTxn) -> int:
    return sum(1 for _ in islice(records.scan_state(txn, keys.GARBAGE), _GARBAGE_COUNTED))
