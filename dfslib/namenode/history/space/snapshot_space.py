"""Deletes automatic snapshots when the datanodes run out of space.

It starts while there is still headroom, because the space of a deleted snapshot takes several seconds to arrive. What
counts is the space that files can take (capacity.py), and that of a single disk only if new blocks would lose a
replica without it. Space that is being freed is counted first, and a snapshot is deleted only if it holds blocks that
would then be freed. Space that needs compaction counts only if the bytes to move fit somewhere.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache, partial, reduce
from itertools import accumulate, islice
from operator import or_
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, BlockId, NodeId
from dfslib.namenode.blocks.capacity import Space, storable
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.namenode.history.snapshots import freeing, table
from dfslib.namenode.history.snapshots.measuring import Meter, Usage
from dfslib.runtime.logs import event
from dfslib.tree import keys, records, stripes
from dfslib.tree.transactions.engine import ReadTxn, Txn

log = logging.getLogger("dfs.snapshots")

_HEADROOM_SHARE: Final = 10
_HEADROOM_BYTES: Final = 32 << 30
"""The headroom is a tenth of the space, up to this much: what a writer at 3 GB/s takes until freed space arrives."""
_FREE_SHARE: Final = 0.8
"""Nothing is deleted ahead of need while this share of the space that counts as free is really free. So a cluster that
is nearly full of live files keeps a small history.
"""
_REPORTED_S: Final = 4.0
"""A heartbeat reports the space of a collected block within this time."""
_ARRIVED_S: Final = 60.0
"""The space of a deleted snapshot is expected for this long."""
_BLOCKS_COUNTED: Final = 20_000
_RELAXED: Final = 0.02, 5.0
_SHORT: Final = 0.1, 0.0
_AWAITED: Final = 0.5, 0.0
"""The seconds of measuring per round, and the age at which a result is renewed: with enough space, with too little,
and while writes wait.
"""

_Gains = Mapping[frozenset[int], Counter[NodeId]]
_storable: Final = lru_cache(maxsize=8)(storable)


class _Holdings(NamedTuple):
    """The space that each set of the existing automatic snapshots holds, the sum, and the space needed to free it."""

    gains: _Gains
    total: Counter[NodeId]
    compaction_bytes: int = 0


class _Summary(NamedTuple):
    """A measurement restricted to `automatic`. An unfinished `usage` grows, which `held_bytes` reveals."""

    usage: Usage
    held_bytes: int
    automatic: frozenset[int]
    with_compaction: _Holdings
    without_compaction: _Holdings


class _LowDisk(NamedTuple):
    """A file system that history has nearly filled. Deleting snapshots would free the `lacking_bytes` of its headroom.

    If it `is_too_small` for the live data that it should hold, repair would only fill it again.
    """

    nodes: Sequence[NodeId]
    lacking_bytes: int
    is_too_small: bool

    def share_of(self, sizes: Counter[NodeId]) -> int:
        return sum(sizes[node] for node in self.nodes)


class SnapshotSpace:
    def __init__(self, context: BlockContext, writer: BlockWriter, meter: Meter) -> None:
        self._engine = context.engine
        self._registry = context.registry
        self._deletions = context.deletions
        self._monotonic = context.clock.monotonic_s
        self._writer = writer
        self._held = writer.held
        self._meter = meter
        self._automatic: tuple[table.Head | None, frozenset[int]] = None, frozenset()
        self._summary: _Summary | None = None
        self._dropped_s = float("-inf")
        self._coming: deque[tuple[float, Counter[NodeId]]] = deque()
        """Recent counts of the space that garbage collection and compaction will free, with their times."""

    async def run_once(self) -> None:
        """Update the figures of `HeldSpace`, and delete snapshots if space is short."""
        held = self._held
        has_data = bool(self._engine.read(table.get_head).held_bytes)
        is_short = has_data and self._available(Counter()) < self._headroom()
        await self._meter.advance(*(_AWAITED if held.demands else _SHORT if is_short else _RELAXED))
        usage, as_of_s, automatic = self._meter.usage, self._meter.as_of_s, self._read_automatic()
        if self._deletions.held:
            automatic = frozenset()
        gains, total, compaction_bytes = self._holdings(usage, automatic)
        is_short = is_short and self._available(Counter()) < _FREE_SHARE * self._available(total)
        is_arriving = self._monotonic() - self._dropped_s < _ARRIVED_S
        low = self._low_disks(total) if gains else []
        helped = [disk for disk in low if not disk.is_too_small]
        is_needed = bool(gains) and (is_short or bool(held.demands) or bool(helped))
        is_freeing = self._engine.read(freeing.has_work)
        coming, lately = await self._count_coming(is_freeing) if is_needed or is_arriving else (Counter(), Counter())
        held.snapshot_bytes, held.may_exist, held.as_of_s = usage.held_bytes, has_data and bool(automatic), as_of_s
        held.reclaimable = reclaimable = self._by_pool(total + coming if is_arriving else total)
        for node in (node for disk in low if disk.is_too_small for node in disk.nodes):
            reclaimable.pop(node, None)  # its history stays, so the cluster's health must report it as full
        held.expected = self._by_pool(total + lately)
        held.compaction_bytes = max(compaction_bytes, held.compaction_bytes if is_arriving and coming else 0)
        if is_needed:
            self._registry.out_of_space_s = self._monotonic()  # garbage is then collected without the delay
            if not is_freeing:
                await self._drop(gains, lately, helped)

    def _holdings(self, usage: Usage, automatic: frozenset[int]) -> _Holdings:
        """Return what deleting automatic snapshots can free now. There may be thousands of sets, so sums are cached."""
        last = self._summary
        if not (last and last.usage is usage and last.held_bytes == usage.held_bytes and last.automatic == automatic):
            found = _restricted(usage.gains, automatic), _restricted(usage.whole_gains, automatic)
            last = self._summary = _Summary(usage, usage.held_bytes, automatic, *found)
        room = self._writer.movable_bytes(self._by_pool(last.without_compaction.total))
        if usage.moved_max_bytes > room:
            return last.without_compaction
        needs_it = last.with_compaction.total != last.without_compaction.total
        return last.with_compaction._replace(compaction_bytes=usage.moved_max_bytes if needs_it else 0)

    def _read_automatic(self) -> frozenset[int]:
        if (head := self._engine.read(table.get_head)) != self._automatic[0]:
            snapshots = self._engine.read(table.read_all)
            self._automatic = head, frozenset(one.generation for one in snapshots if one.is_automatic)
        return self._automatic[1]

    def _headroom(self) -> int:
        total = self._available(Counter({node.id: node.used for node in self._alive()}))
        return min(total // _HEADROOM_SHARE, _HEADROOM_BYTES)

    def _available(self, extra: Counter[NodeId]) -> int:
        """Return the bytes that files could take if the datanodes had `extra` more space."""
        more, copies = self._by_pool(extra), self._writer.copies(REPLICATION_DEFAULT)
        spaces = tuple(Space(one.domain, one.pool, one.available_bytes + more.get(one.id, 0)) for one in self._alive())
        return _storable(spaces, copies, self._writer.required(copies))

    def _low_disks(self, held: Counter[NodeId]) -> list[_LowDisk]:
        """Return the disks that new blocks need for all their replicas, and that lack headroom only due to `held`."""
        nodes, copies = self._alive(), self._writer.copies(REPLICATION_DEFAULT)
        wanted = len(nodes) if copies == REPLICATION_ALL else min(copies, len(nodes))
        if wanted <= (required := self._writer.required(copies)):
            return []
        live = {node.id: max(0, node.used - held[node.id]) for node in nodes}
        # If every datanode should have every block, it should have as much as those that writes cannot do without.
        complete = sorted(live.values())[-required] if wanted == len(nodes) else 0
        pools: defaultdict[tuple[str, int], list[Datanode]] = defaultdict(list)
        for node in nodes:
            pools[node.pool].append(node)
        found: list[_LowDisk] = []
        for sharing in pools.values():
            free = max(0, min(node.available_bytes for node in sharing))
            headroom = min((free + sum(node.used for node in sharing)) // _HEADROOM_SHARE, _HEADROOM_BYTES)
            most = free + sum(node.used - live[node.id] for node in sharing)
            if free >= headroom:
                wanted -= len(sharing)
            elif most >= headroom and (lacking := min(headroom, int(_FREE_SHARE * most)) - free) > 0:
                missing = sum(max(0, complete - live[node.id]) for node in sharing)
                found.append(_LowDisk([node.id for node in sharing], lacking, most - missing < headroom))
        return sorted(found, key=lambda disk: (disk.is_too_small, disk.lacking_bytes))[: max(0, wanted)]

    def _room(self, copies: int, among: frozenset[NodeId] | None, extra: Counter[NodeId]) -> int:
        return self._writer.room(copies, self._by_pool(extra), among)

    def _awaited(self) -> dict[tuple[int, frozenset[NodeId] | None], int]:
        """Return the free space that waiting writes need, by their replication and datanodes."""
        awaited = Counter[tuple[int, frozenset[NodeId] | None]]()
        for copies, size, among in self._held.demands:
            # One that fits waits only for heartbeats: its client called datanodes full, or streams just sent bytes.
            if size and self._room(copies, among, Counter()) < self._held.needed_for(size):
                awaited[copies, among] += size
        return {where: self._held.needed_for(size) for where, size in awaited.items()}

    def _alive(self) -> Sequence[Datanode]:
        return self._registry.alive(self._monotonic())

    def _by_pool(self, sizes: Counter[NodeId]) -> dict[NodeId, int]:
        nodes, pools = self._alive(), Counter[tuple[str, int]]()
        for node in nodes:
            pools[node.pool] += min(sizes[node.id], node.used + node.taken)
        return {node.id: pools[node.pool] for node in nodes if pools[node.pool]}

    async def _count_coming(self, is_freeing: bool) -> tuple[Counter[NodeId], Counter[NodeId]]:
        """Return the space that is being freed, and its recent maximum, which heartbeats may not show yet."""
        downloading = {block for node in self._alive() for block in node.downloading or ()}
        room = self._writer.movable_bytes({})
        coming = await asyncio.to_thread(self._engine.read, partial(_unused, downloading, room))
        now_s = self._monotonic()
        if is_freeing and self._coming and now_s - self._dropped_s < _ARRIVED_S:
            coming |= self._coming[-1][1]
        self._coming.append((now_s, coming))
        while self._coming[0][0] < now_s - _REPORTED_S:
            self._coming.popleft()
        return coming, reduce(or_, (sizes for _, sizes in self._coming))

    async def _drop(self, gains: _Gains, coming: Counter[NodeId], low: Sequence[_LowDisk]) -> None:
        """Delete the oldest snapshots that hold space, as many as the headroom, waiting writes or `low` disks need."""
        order = sorted(gains, key=lambda generations: (max(generations), len(generations)))
        extras = list(accumulate((gains[generations] for generations in order), initial=coming))

        def count_for(space: Callable[[Counter[NodeId]], int], wanted: int, share: float = 1.0) -> int:
            return min(len(order), bisect_left(extras, min(wanted, share * space(extras[-1])), key=space))

        for_writes = [count_for(partial(self._room, *where), size) for where, size in self._awaited().items()]
        count = max([count_for(self._available, self._headroom(), _FREE_SHARE), *for_writes])
        reason = "writes are waiting for space" if count in for_writes else "the datanodes are nearly full"
        if not count and (disk := next((one for one in low if one.share_of(coming) < one.lacking_bytes), None)):
            order = [generations for generations in order if disk.share_of(gains[generations])]
            extras = list(accumulate((gains[generations] for generations in order), initial=coming))
            count = count_for(disk.share_of, disk.lacking_bytes)
            reason = f"the disk of datanode {disk.nodes[0]} is nearly full"
        if not count:
            return
        available = self._available(Counter())
        dropped = await self._engine.transact(partial(_remove_all, frozenset().union(*order[:count])))
        self._dropped_s = self._monotonic()
        self._coming.append((self._dropped_s, extras[count]))
        freed = self._available(extras[count]) - self._available(coming)
        names = ",".join(one.name.decode() for one in dropped)
        log.warning(event("automatic snapshots deleted", reason=reason, available=available, freed=freed, names=names))


def _restricted(gains: _Gains, automatic: frozenset[int]) -> _Holdings:
    found: dict[frozenset[int], Counter[NodeId]] = {}
    total: Counter[NodeId] = Counter()
    for generations, gain in gains.items():
        if left := generations & automatic:
            found.setdefault(left, Counter()).update(gain)
            total.update(gain)
    return _Holdings(found, total)


def _unused(downloading: Collection[int], room: int, txn: ReadTxn) -> Counter[NodeId]:
    """Count the bytes on each datanode that wait for garbage collection, or for compaction if it has `room`."""
    found = {keys.GARBAGE: Counter[NodeId](), keys.SPARSE: Counter[NodeId]()}
    can_compact = False
    for prefix, sizes in found.items():
        for number, _ in islice(records.scan_state(txn, prefix), _BLOCKS_COUNTED):
            if number not in downloading and (record := records.find_block(txn, BlockId(number))) is not None:
                if (shards := stripes.shards_of(txn, record)) is not None and shards.live:
                    continue  # the other shards need it
                sizes.update(dict.fromkeys(record.nodes, max(0, record.size - record.live)))
                can_compact |= 0 < record.live <= room
    return found[keys.GARBAGE] + found[keys.SPARSE] if can_compact else found[keys.GARBAGE]


def _remove_all(generations: Collection[int], txn: Txn) -> list[table.Snapshot]:
    found = [one for one in table.read_all(txn) if one.generation in generations]
    for one in found:
        table.remove(txn, one.generation)
    return found
