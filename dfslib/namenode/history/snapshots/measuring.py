"""Measures the data that only snapshots hold, and what deleting them would free.

A pass visits the pages of the shadow files, and examines each block at the first of them that uses it. So it needs no
memory for blocks or files, and its cost does not depend on the size of the live tree. The store may change between its
steps; the result is then an estimate until the next pass.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial, reduce
from operator import or_
from typing import Final, NamedTuple

from dfslib.model import FIRST_SNAPSHOT_INODE, BlockId, Extent, InodeId, NodeId
from dfslib.namenode.history.snapshots import rows, shadows, table
from dfslib.namenode.history.snapshots.rows import Group
from dfslib.tree import keys, records, stripes
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, prefix_end

_STEP: Final = 200
"""Pages and rows after which a step examines no further block: a few milliseconds."""
_LONG_PASS_S: Final = 5.0
_SIZES_S: Final = 1.0
"""How long a request for sizes measures before it takes the previous result."""
_FIRST_SHADOW: Final = InodeId(FIRST_SNAPSHOT_INODE)

_Span = tuple[int, int, int]
"""The start and end of a range of a block, and its holders as bits: one for each snapshot, and one for live files."""


class _Use(NamedTuple):
    """A block's bytes by their holders, and what deleting the `automatic` snapshots among those would leave.

    `kept` counts each remaining byte once, and `still_used` once for each live file that uses it.
    """

    by_holders: Counter[int]
    automatic: int
    kept: int
    still_used: int


@dataclass
class Usage:
    """The result of a pass, or of a part of it, in bytes."""

    held_bytes: int = 0
    """The data that snapshots hold and no live file does, without replicas."""
    frees: Counter[int] = field(default_factory=Counter)
    """By generation: the data that nothing else holds."""
    gains: defaultdict[frozenset[int], Counter[NodeId]] = field(default_factory=lambda: defaultdict(Counter))
    """For sets of automatic snapshots: the disk space that each datanode gains if all of the set are deleted."""
    whole_gains: defaultdict[frozenset[int], Counter[NodeId]] = field(default_factory=lambda: defaultdict(Counter))
    """The part of `gains` that needs no compaction."""
    moved_max_bytes: int = 0
    """The most that compaction must move out of one block for the other gains."""

    def add(self, other: Usage) -> None:
        self.held_bytes += other.held_bytes
        self.frees.update(other.frees)
        for generations, gain in other.gains.items():
            self.gains[generations].update(gain)
        for generations, gain in other.whole_gains.items():
            self.whole_gains[generations].update(gain)
        self.moved_max_bytes = max(self.moved_max_bytes, other.moved_max_bytes)

    @property
    def gained_bytes(self) -> int:
        return sum(gain.total() for gain in self.gains.values())


def measure_some(position: bytes, txn: ReadTxn) -> tuple[Usage, bytes | None]:
    """Measure the next blocks from `position`, empty at first. Return the next position, or None at the end."""
    step = _Step(txn)
    for key, value in txn.scan(position or keys.chunks(_FIRST_SHADOW), prefix_end(keys.CHUNKS)):
        if step.work >= _STEP:
            return step.usage(), bytes(key)
        page = InodeId(keys.owner(key)), keys.page_start(key)
        for block in {extent.block for extent in records.decode_page(value)}:
            step.work += 1
            users = txn.scan(keys.reference(block, _FIRST_SHADOW, 0), prefix_end(keys.references(block)))
            if keys.reference_target(next(users)[0]) == page:
                step.examine(block)
    return step.usage(), None


class _Step:
    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self._snapshots = table.read_all(txn)
        self._live = 1 << len(self._snapshots)
        self._automatic = sum(1 << at for at, one in enumerate(self._snapshots) if one.is_automatic)
        self._readers: dict[Group, list[tuple[int, InodeId]]] = {}
        self._bytes: Counter[int] = Counter()
        self._gains: defaultdict[int, Counter[NodeId]] = defaultdict(Counter)
        self._whole_gains: defaultdict[int, Counter[NodeId]] = defaultdict(Counter)
        self._moved_max_bytes = 0
        self.work = 0

    def examine(self, block: BlockId) -> None:
        record = records.used_block(self._txn, block)
        if (use := self._use(block, record.size)) is None:
            return
        self._bytes.update(use.by_holders)
        if (shards := stripes.shards_of(self._txn, record)) is not None:
            self._examine_stripe(block, shards)
        elif 2 * use.still_used < record.size and use.automatic:  # a block that stays half used is not compacted
            before = use.by_holders.total() if 2 * record.live < record.size else record.size
            gain = dict.fromkeys(record.nodes, before - use.kept)
            self._gains[use.automatic].update(gain)
            self._moved_max_bytes = max(self._moved_max_bytes, use.still_used)
            if not use.still_used:
                self._whole_gains[use.automatic].update(gain)

    def _examine_stripe(self, block: BlockId, shards: stripes.Shards) -> None:
        """Count a stripe at its first shard in use, if all of it would be freed. Freeing a part takes space first."""
        used = [(shard, record.size) for shard, record in shards.items() if record.live]
        if block != used[0][0]:
            return
        automatic = 0
        for shard, size in used:
            if (use := self._use(shard, size)) is None or use.still_used:
                return
            automatic |= use.automatic
        for record in shards.records if automatic else ():
            for gains in (self._gains, self._whole_gains):
                gains[automatic].update(dict.fromkeys(record.nodes, record.size))

    def _use(self, block: BlockId, size: int) -> _Use | None:
        """Return who holds a block's bytes, or None if one live file uses all of them."""
        spans, live_bytes = list[_Span](), 0
        for ino, start in records.scan_references(self._txn, block):
            self.work += 1
            used = [extent for extent in records.get_page(self._txn, ino, start) if extent.block == block]
            if ino >= _FIRST_SHADOW:
                spans += self._held_spans(ino, used)
            elif any(extent.length == size for extent in used):
                return None
            else:
                spans += _spans(used, self._live)
                live_bytes += sum(extent.length for extent in used)
        by_holders = _bytes_by_holders(spans)
        kept = {holders: count for holders, count in by_holders.items() if holders & ~self._automatic}
        still_used = live_bytes + sum(count for holders, count in kept.items() if not holders & self._live)
        return _Use(by_holders, reduce(or_, by_holders.keys() - kept.keys(), 0), sum(kept.values()), still_used)

    def usage(self) -> Usage:
        found = Usage(moved_max_bytes=self._moved_max_bytes)
        for holders, size in self._bytes.items():
            if not holders & self._live:
                found.held_bytes += size
                if holders.bit_count() == 1:
                    found.frees[self._snapshots[holders.bit_length() - 1].generation] += size
        for holders, gain in self._gains.items():
            generations = frozenset(one.generation for at, one in enumerate(self._snapshots) if holders >> at & 1)
            found.gains[generations] = gain
            if holders in self._whole_gains:
                found.whole_gains[generations] = self._whole_gains[holders]
        return found

    def _held_spans(self, shadow: InodeId, used: list[Extent]) -> Iterator[_Span]:
        """Yield the ranges of a shadow's extents with the readers of its row, and of earlier rows that need them."""
        file = records.named_attr(self._txn, shadow).parent
        earlier = list(rows.scan(self._txn, keys.inode(file)))
        self.work += len(earlier)
        while earlier and earlier[-1].shadow != shadow:  # a purged shadow has no row
            earlier.pop()
        while earlier and used:
            yield from _spans(used, self._holders(earlier.pop().group, file))
            used = shadows.inherited(self._txn, used, earlier[-1]) if earlier else []

    def _holders(self, group: Group, file: InodeId) -> int:
        if group not in self._readers:
            readers = {one.generation for one in group.readers(self._snapshots)}
            self._readers[group] = [
                (1 << at, one.last_inode) for at, one in enumerate(self._snapshots) if one.generation in readers
            ]
        return sum(bit for bit, last_inode in self._readers[group] if file <= last_inode)


def _spans(used: list[Extent], holders: int) -> list[_Span]:
    return [(one.block_offset, one.block_offset + one.length, holders) for one in used]


def _bytes_by_holders(spans: list[_Span]) -> Counter[int]:
    """Count the bytes of possibly overlapping spans by the union of their holders, if they have any."""
    edges = sorted(edge for start, end, holders in spans for edge in ((start, 1, holders), (end, -1, holders)))
    found: Counter[int] = Counter()
    open_spans: Counter[int] = Counter()
    previous = 0
    for offset, change, holders in edges:
        if offset > previous and (union := reduce(or_, open_spans, 0)):
            found[union] += offset - previous
        previous = offset
        open_spans[holders] += change
        if not open_spans[holders]:
            del open_spans[holders]
    return found


@dataclass
class _Pass:
    began_s: float
    commit: int
    generation: int
    usage: Usage = field(default_factory=Usage)
    position: bytes = b""


class Meter:
    """Repeats the measurement in a thread, as far as its callers give it time, and only after a commit."""

    def __init__(self, engine: MetadataEngine, monotonic: Callable[[], float]) -> None:
        self._engine = engine
        self._monotonic = monotonic
        self._lock = asyncio.Lock()
        self._last = _Pass(float("-inf"), -1, 0)
        self._running: _Pass | None = None

    @property
    def usage(self) -> Usage:
        """The last result. In a large history, the unfinished one if that has already found more to gain."""
        running, last = self._running, self._last.usage
        is_long = running is not None and self._monotonic() - running.began_s > _LONG_PASS_S
        return running.usage if running and is_long and running.usage.gained_bytes > last.gained_bytes else last

    @property
    def as_of_s(self) -> float:
        """The monotonic time up to which the last result reflects all commits."""
        return self._monotonic() if self._last.commit == self._engine.history.head.number else self._last.began_s

    async def advance(self, for_s: float, age_s: float = 0.0) -> None:
        """Measure for about `for_s` seconds at most, if the last result is outdated by more than `age_s`."""
        until_s = self._monotonic() + for_s
        async with self._lock:
            if self._running is None:
                now_s, commit = self._monotonic(), self._engine.history.head.number
                if commit == self._last.commit or now_s - self._last.began_s < age_s:
                    return
                head = self._engine.read(table.get_head)
                if not head.held_bytes:
                    self._last = _Pass(now_s, commit, head.generation)
                    return
                self._running = _Pass(now_s, commit, head.generation)
            while running := self._running:
                usage, position = await asyncio.to_thread(self._engine.read, partial(measure_some, running.position))
                running.usage.add(usage)
                if position is None:
                    self._last, self._running = running, None
                else:
                    running.position = position
                if self._monotonic() >= until_s:
                    return

    async def sizes(self) -> Mapping[int, int]:
        """Return the bytes that deleting each snapshot would free, by generation. Unmeasured ones are missing."""
        await self.advance(_SIZES_S)
        last, snapshots = self._last, self._engine.read(table.read_all)
        return {
            one.generation: last.usage.frees[one.generation] for one in snapshots if one.generation <= last.generation
        }
