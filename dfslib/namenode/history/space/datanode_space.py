"""Evicts history when the datanodes run out of space, in the order of usage.py.

It starts while there is still headroom, because the space of an evicted file takes several seconds to arrive. What
counts is the space that files can take (capacity.py), and that of a single disk only if new blocks would lose a
replica without it. Space that is being freed is counted first, and a file is evicted only if it holds blocks that
would then be freed. Space that needs compaction counts only if the bytes to move fit somewhere.
"""

from __future__ import annotations

import asyncio
import logging
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, partial, reduce
from itertools import accumulate, islice
from operator import or_
from typing import Final, NamedTuple

from dfslib.model import REPLICATION_ALL, REPLICATION_DEFAULT, BlockId, InodeId, NodeId
from dfslib.namenode.blocks.capacity import Space, storable
from dfslib.namenode.blocks.context import BlockContext
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.cluster.membership.registry import Datanode
from dfslib.namenode.history.snapshots import freeing, table
from dfslib.namenode.history.space.evicting import evict_all
from dfslib.namenode.history.space.meter import Meter
from dfslib.namenode.history.space.usage import Candidate, Usage
from dfslib.runtime.logs import event
from dfslib.tree import keys, records, stripes
from dfslib.tree.lookup import path_of
from dfslib.tree.transactions.engine import ReadTxn, prefix_end

log = logging.getLogger("dfs.history")

_HEADROOM_SHARE: Final = 10
_HEADROOM_BYTES: Final = 32 << 30
"""The headroom is a tenth of the space, up to this much: what a writer at 3 GB/s takes until freed space arrives."""
_FREE_SHARE: Final = 0.8
"""Nothing is evicted ahead of need while this share of the space that counts as free is really free. So a cluster that
is nearly full of live files keeps a small history.
"""
_REPORTED_S: Final = 4.0
"""A heartbeat reports the space of a collected block within this time."""
_ARRIVED_S: Final = 60.0
"""The space of an evicted file is expected for this long."""
_BLOCKS_COUNTED: Final = 20_000
_EVICTED_MAX: Final = 2000
"""Candidates evicted per round: about a second of commits."""
_LOGGED_MAX: Final = 10
_RELAXED_S: Final = 0.02
_SHORT_S: Final = 0.1
_AWAITED_S: Final = 0.5
"""The time for measuring per round: with enough space, with too little, and while writes wait."""

_storable: Final = lru_cache(maxsize=8)(storable)


class _Holdings(NamedTuple):
    """The space that evicting all history would free now, and the space that compaction needs for that."""

    total: Counter[NodeId]
    can_compact: bool = False
    compaction_bytes: int = 0


class _LowDisk(NamedTuple):
    """A file system that history has nearly filled. Evicting it would free the `lacking_bytes` of its headroom.

    If it `is_too_small` for the live data that it should hold, repair would only fill it again.
    """

    nodes: Sequence[NodeId]
    lacking_bytes: int
    is_too_small: bool

    def share_of(self, sizes: Counter[NodeId]) -> int:
        return sum(sizes[node] for node in self.nodes)


class _Need(NamedTuple):
    """A reason to evict: `space`, given the datanodes' gains, must reach `size_bytes` or this `share` of its maximum.

    If there is a `disk`, only files with blocks on it help.
    """

    reason: str
    space: Callable[[Counter[NodeId]], int]
    size_bytes: int
    share: float = 1.0
    disk: _LowDisk | None = None


class DatanodeSpace:
    def __init__(self, context: BlockContext, writer: BlockWriter, meter: Meter) -> None:
        self._engine = context.engine
        self._registry = context.registry
        self._deletions = context.deletions
        self._wall_ns, self._monotonic = context.clock
        self._writer = writer
        self._held = writer.held
        self._held.may_exist = self._may_exist
        self._meter = meter
        self._dropped_s = float("-inf")
        self._coming: deque[tuple[float, Counter[NodeId]]] = deque()
        """Recent counts of the space that garbage collection and compaction will free, with their times."""

    async def run_once(self) -> None:
        """Update the figures of `HeldSpace`, and evict files if space is short."""
        held = self._held
        nodes = self._alive()
        is_ample = min([node.available_bytes for node in nodes], default=0) > sum([node.used for node in nodes])
        is_short = not is_ample and self._may_exist() and self._available(Counter()) < self._headroom()
        for_s = _AWAITED_S if held.demands else _SHORT_S if is_short else _RELAXED_S
        await self._meter.advance(for_s, is_needed=is_short or bool(held.demands))
        usage, as_of_s = self._meter.usage, self._meter.as_of_s
        total, can_compact, compaction_bytes = self._holdings(usage)
        is_short = is_short and self._available(Counter()) < _FREE_SHARE * self._available(total)
        is_arriving = self._monotonic() - self._dropped_s < _ARRIVED_S
        low = self._low_disks(total) if total and not is_ample else []
        helped = [disk for disk in low if not disk.is_too_small]
        is_needed = bool(total) and (is_short or bool(held.demands) or bool(helped))
        is_freeing = self._engine.read(freeing.has_work)
        coming, lately = await self._count_coming(is_freeing) if is_needed or is_arriving else (Counter(), Counter())
        held.snapshot_bytes, held.kept_bytes = usage.held_bytes, usage.kept.total()
        held.as_of_s = as_of_s
        held.reclaimable = reclaimable = self._by_pool(total + coming if is_arriving else total)
        for node in (node for disk in low if disk.is_too_small for node in disk.nodes):
            reclaimable.pop(node, None)  # its history stays, so the cluster's health must report it as full
        held.expected = self._by_pool(total + lately)
        held.compaction_bytes = max(compaction_bytes, held.compaction_bytes if is_arriving and coming else 0)
        if is_needed:
            self._registry.out_of_space_s = self._monotonic()  # garbage is then collected without the delay
            if not is_freeing:
                await self._evict(lately, helped, can_compact=can_compact)

    def _may_exist(self) -> bool:
        return not self._deletions.held and self._engine.read(_has_history)

    def _holdings(self, usage: Usage) -> _Holdings:
        if self._deletions.held:
            return _Holdings(Counter())
        total, whole = +usage.gain.total, +usage.gain.whole
        if total == whole or usage.moved_max_bytes > self._writer.movable_bytes(self._by_pool(whole)):
            return _Holdings(whole)
        return _Holdings(total, True, usage.moved_max_bytes)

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

    async def _evict(self, coming: Counter[NodeId], low: Sequence[_LowDisk], *, can_compact: bool) -> None:
        """Evict as many files as the headroom, waiting writes or `low` disks need."""
        most = coming + self._meter.usage.gain.of(can_compact=can_compact)
        needs = [_Need("the datanodes are nearly full", self._available, self._headroom(), _FREE_SHARE)]
        for where, size in self._awaited().items():
            needs.insert(0, _Need("writes are waiting for space", partial(self._room, *where), size))
        needs += [
            _Need(f"the disk of datanode {disk.nodes[0]} is nearly full", disk.share_of, disk.lacking_bytes, disk=disk)
            for disk in low
        ]
        for reason, space, size, share, disk in needs:
            if space(coming) >= (wanted := min(size, share * space(most))):
                continue
            gains = ((one, one.gain.of(can_compact=can_compact)) for one in self._meter.candidates())
            useful = ((one, gain) for one, gain in gains if (disk.share_of(gain) if disk else gain.total()))
            if order := list(islice(useful, _EVICTED_MAX)):
                extras = list(accumulate((gain for _, gain in order), initial=coming))
                count = min(len(order), bisect_left(extras, wanted, key=space))
                await self._evict_now([one for one, _ in order[:count]], reason)
                return

    async def _evict_now(self, chosen: Sequence[Candidate], reason: str) -> None:
        files = list(dict.fromkeys(ino for one in chosen for ino in sorted(one.files)))
        available, size = self._available(Counter()), sum(one.size for one in chosen)
        await evict_all(self._engine, files, self._wall_ns())
        self._meter.forget(chosen)
        self._held.snapshot_bytes = self._meter.usage.held_bytes  # or it would exceed the sum of the projects' figures
        self._dropped_s = self._monotonic()
        await self._count_coming(is_freeing=False)  # small files free nothing until half of their block is unused
        paths = self._engine.read(partial(_paths_of, {one.project for one in chosen}))
        log.warning(
            event("history evicted", reason=reason, available=available, bytes=size, files=len(files), projects=paths)
        )


def _has_history(txn: ReadTxn) -> bool:
    """Return whether history may hold data. Versions count before they are sealed."""
    return bool(table.get_head(txn).held_bytes) or any(txn.scan(keys.VERSION_IDS, prefix_end(keys.VERSION_IDS)))


def _paths_of(projects: Collection[InodeId], txn: ReadTxn) -> str:
    found = ((project and path_of(txn, project)) or b"/" for project in sorted(projects)[:_LOGGED_MAX])
    return b",".join(found).decode("utf-8", "replace")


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
