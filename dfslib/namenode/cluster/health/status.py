"""Read-only reports for operators: the cluster's status, its disk usage, and fsck."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from dfslib.model import BlockId, InodeId, NodeId, format_block, is_in_snapshot
from dfslib.namenode.blocks.capacity import Space, storable
from dfslib.namenode.blocks.held_space import HeldSpace
from dfslib.namenode.blocks.placement import is_misplaced
from dfslib.namenode.blocks.repair.shards import is_crowded, read_shard
from dfslib.namenode.blocks.repair.worker import Repair
from dfslib.namenode.cluster.health.census import Reach
from dfslib.namenode.cluster.identity import State
from dfslib.namenode.cluster.membership.registry import Registry
from dfslib.namenode.exports.exporters import Exporters
from dfslib.namenode.history.snapshots.check import check
from dfslib.namenode.history.snapshots.locating import describe_shadow
from dfslib.namenode.recovery.startup.lifecycle import Recovery
from dfslib.namenode.recovery.startup.verifier import Verifier
from dfslib.namenode.replication.standby.sender import Standby
from dfslib.tree import keys, records, stripes
from dfslib.tree.copies import wanted_copies
from dfslib.tree.exports import scan_exports
from dfslib.tree.lookup import path_of
from dfslib.tree.records import BlockRecord, Totals
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn
from dfslib.version import VERSION
from dfslib.wire import routes
from dfslib.wire.attributes import format_replication
from dfslib.wire.group import GroupBody
from dfslib.wire.members import ExportBody
from dfslib.wire.messages import ClusterBody, DfBody, FsckBody, MetadataBody, NodeBody, ProblemBody, RepairBody

_PROBLEMS_SHOWN: Final = 1000
_GARBAGE_COUNTED: Final = 10_000
"""Garbage blocks are counted on every status request, so the count stops here."""


class ClusterStatus:
    def __init__(
        self,
        engine: MetadataEngine,
        recovery: Recovery,
        standby: Standby,
        verifier: Verifier,
        registry: Registry,
        required: Callable[[int], int],
        replication: int,
        repair: Repair,
        monotonic: Callable[[], float],
        needs_token: Callable[[], bool],
        exporters: Exporters,
        group: Callable[[], GroupBody],
        metadata_only_bytes: Callable[[], int | None],
        held: HeldSpace,
        erasure_saved_bytes: Callable[[], int],
        *,
        relies_on_own_disk: bool,
    ) -> None:
        """Set up the status reports.

        `required` maps a replication factor to the replicas that a write needs. `needs_token` returns whether clients
        need a token, and `group` the status of the namenodes. `metadata_only_bytes` returns the file data kept in the
        metadata for lack of datanodes, or None. `relies_on_own_disk` says that the operator accepts having the latest
        commits on this disk only.
        """
        self._relies_on_own_disk = relies_on_own_disk
        self._metadata_only_bytes = metadata_only_bytes
        self._held = held
        self._erasure_saved_bytes = erasure_saved_bytes
        self._needs_token = needs_token
        self._exporters = exporters
        self._group = group
        self._engine = engine
        self._recovery = recovery
        self._second_log = standby
        self._verifier = verifier
        self._registry = registry
        self._required = required
        self._replication = replication
        self._repair = repair
        self._monotonic = monotonic
        self._started_s = monotonic()
        self._storable = lru_cache(maxsize=1)(storable)  # programs call statfs far more often than space changes

    def cluster(self) -> ClusterBody:
        now, held = self._monotonic(), self._held.reclaimable
        garbage = self._engine.read(_count_garbage) if self._is_readable else 0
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
                to_move=self._repair.held_back(node.id) if node.drained else None,
                full=node.present and node.free + held.get(node.id, 0) <= node.full_at_bytes,
                reclaimable=held.get(node.id, 0),
            )
            for node in self._registry.all()
        ]
        return ClusterBody(
            cluster_id=self._recovery.cluster.id,
            version=VERSION,
            protocol=routes.PROTOCOL_VERSION,
            replication=format_replication(self._replication),
            min_replicas=self._required(self._replication),
            uptime_s=round(now - self._started_s, 3),
            garbage_blocks=garbage,
            repair=RepairBody(*self._repair.progress),
            metadata=self.metadata(),
            nodes=nodes,
            auth="" if not self._is_readable else "required" if self._needs_token() else "open",
            exports=self._engine.read(self._exports) if self._is_readable else [],
            group=self._group(),
            snapshot_bytes=self._held.snapshot_bytes,
            erasure_saved_bytes=self._erasure_saved_bytes(),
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

    @property
    def _is_readable(self) -> bool:
        """Whether the store can be read, even if it is empty. A store that is being restored may be inconsistent."""
        return self._recovery.cluster.state not in (State.CHECKING, State.RESTORING)

    def metadata(self) -> MetadataBody:
        """Return the state of the metadata, of its verification, and of its archive and standby log."""
        cluster, verifier = self._recovery.cluster, self._verifier
        quarantined = verifier.marker.set_aside
        stored, logged = self._engine.positions if cluster.state is State.OPEN else (None, None)
        return MetadataBody(
            state=cluster.state.value,
            detail=self._recovery.detail or verifier.detail,
            copied_until=_seconds(cluster.copied_until_ns),
            restored_until=_seconds(cluster.restored_until_ns),
            held=self._recovery.safe_mode.held,
            checked=_seconds(verifier.marker.checked_ns or None),
            checking=verifier.is_checking,
            damage=f"{quarantined.reason}; it was moved to {quarantined.folder}" if quarantined is not None else "",
            log_copy=self._second_log.node or "",
            log_alone=self._second_log.is_wanted and self._second_log.node is None,
            small_files=self._metadata_only_bytes(),
            logged=logged,
            stored=stored,
            copied=cluster.copied,
            small_files_alone=self._relies_on_own_disk,
        )

    def df(self) -> DfBody:
        alive = self._registry.alive(self._monotonic())
        totals = self._engine.read(records.get_totals) if self._is_readable else Totals()
        disks = {node.pool: node for node in sorted(alive, key=attrgetter("free"))}.values()
        held = self._held.reclaimable
        spaces = tuple(Space(node.domain, node.pool, node.free + held.get(node.id, 0)) for node in alive)
        reclaimable = sum(held.get(node.id, 0) for node in disks)
        return DfBody(
            capacity=sum(node.capacity for node in disks),
            used=max(0, sum(node.used for node in alive) - reclaimable),
            free=sum(node.free for node in disks) + reclaimable,
            available=self._storable(spaces, self._replication, self._required(self._replication)),
            bytes=totals.bytes,
            files=totals.files,
            directories=totals.directories,
            nodes=len(alive),
            erasure_saved_bytes=self._erasure_saved_bytes(),
            snapshot_bytes=self._held.snapshot_bytes,
        )

    def urls(self, nodes: Sequence[NodeId]) -> list[str]:
        """Return the internal URLs of those of `nodes` that are readable."""
        return [node.url for node in self._registry.readable(self._monotonic()) if node.id in nodes]

    def fsck(self) -> FsckBody:
        """Check every invariant of the metadata and the replicas of every block. Slow: call it in a thread."""
        return self._engine.read_long(self._fsck)

    def _fsck(self, txn: ReadTxn) -> FsckBody:
        lost: list[ProblemBody] = []
        others: list[ProblemBody] = []
        count = blocks = 0
        for found in self._missing(txn):
            blocks += 1
            count += len(found)
            for problem in found:
                kept = others if problem.copies else lost
                if len(kept) < _PROBLEMS_SHOWN:
                    kept.append(problem)
        for damage in check(txn):
            count += 1
            if len(others) < _PROBLEMS_SHOWN:
                where = f"inode {damage.ino}" if damage.ino is not None else ""
                block = "" if damage.block is None else format_block(damage.block)
                others.append(ProblemBody("metadata", where, damage.detail, block=block))
        totals = records.get_totals(txn)
        problems = _with_paths(txn, (lost + others)[:_PROBLEMS_SHOWN])
        return FsckBody(count == 0, totals.files + totals.directories, blocks, count, problems)

    def _missing(self, txn: ReadTxn) -> Iterator[list[ProblemBody]]:
        """Yield the problems of each block in use: one for the block, or one for each file if it is unreadable."""
        reach = Reach.of(self._registry, self._monotonic())
        domains = {node.id: node.domain for node in self._registry.all() if node.id in reach.expected}
        available = set(domains.values())
        for block, record in records.scan_blocks(txn):
            if not record.wants_copies:
                continue
            asked = wanted_copies(txn, block, self._replication)
            copies, wanted = reach.replicas(record.nodes, asked)
            if record.stripe and (asked == 1 or not copies):
                yield _shard_problems(txn, block, record, reach, domains)
                continue
            placed = [domains[node] for node in record.nodes if node in domains]
            if copies >= wanted and not is_misplaced(placed, asked, available):
                yield []
                continue
            users = [str(ino) for ino in records.scan_users(txn, block)]
            if copies:
                kind, detail = "missing copies", f"{copies} of {wanted} replicas are on live datanodes"
                if copies >= wanted:
                    kind, detail = "misplaced", f"its {len(placed)} replicas are in too few failure domains: "
                    detail += ", ".join(sorted(set(placed)))
                if len(users) > 1:
                    detail += f"; {len(users) - 1} more files use the block"
                users = users[:1]
            elif record.nodes:
                away = ", ".join(node[:8] for node in record.nodes)
                kind, detail = "lost", f"every replica is on an unreachable datanode: {away}"
            else:
                kind, detail = "lost", "no datanode has a good replica; damaged ones are kept in quarantine"
            yield [ProblemBody(kind, ino, detail, format_block(block), copies, wanted) for ino in users or [""]]


def _shard_problems(
    txn: ReadTxn, block: BlockId, record: BlockRecord, reach: Reach, domains: dict[NodeId, str]
) -> list[ProblemBody]:
    """Return a shard's problems. `copies` and `wanted` count its stripe's shards; `copies` is 0 if it is lost."""
    shards, state = stripes.get_shards(txn, record.stripe), read_shard(txn, block, record)
    scheme, count = shards.stripe.scheme, shards.count_on(reach.readable)
    if not reach.readable.isdisjoint(record.nodes):
        if state is None or not is_crowded(state, domains):
            return []
        kind, detail = "misplaced", f"this shard of a {scheme} stripe shares a failure domain with another"
    elif count >= scheme.data or not record.live:
        kind, detail = (
            "missing copies",
            f"{count} of the {scheme.width} shards of a {scheme} stripe are on live datanodes",
        )
    else:
        detail = f"only {count} shards of a {scheme} stripe are on live datanodes; it needs {scheme.data}"
        users = records.scan_users(txn, block)
        return [ProblemBody("lost", str(ino), detail, format_block(block), 0, scheme.width) for ino in users]
    user = next((str(ino) for one in (block, *shards.stripe.shards) for ino in records.scan_users(txn, one)), "")
    return [ProblemBody(kind, user, detail, format_block(block), count, scheme.width)]


def _seconds(time_ns: int | None) -> float | None:
    return None if time_ns is None else time_ns / 1e9


def _count_garbage(txn: ReadTxn) -> int:
    return sum(1 for _ in islice(records.scan_state(txn, keys.GARBAGE), _GARBAGE_COUNTED))


def _with_paths(txn: ReadTxn, problems: list[ProblemBody]) -> list[ProblemBody]:
    """Replace the inode numbers in `problems` by paths, as far as they have any."""
    return [replace(one, path=_path(txn, InodeId(int(one.path)))) if one.path.isdigit() else one for one in problems]


def _path(txn: ReadTxn, ino: InodeId) -> str:
    if is_in_snapshot(ino):
        return (describe_shadow(txn, ino) or b"(in a snapshot)").decode("utf-8", "replace")
    for parent, name in records.scan_names(txn, ino):
        if (directory := path_of(txn, parent)) is not None:
            return (directory + b"/" + name).decode("utf-8", "replace")
    return str(ino)
