"""Measures the data that only history holds: whose it is, and what evicting it would free.

A pass visits the pages of the sealed versions and of the shadow files, and examines each of their blocks once. So its
cost does not depend on the size of the live tree. The store may change between its steps; the result is then an
estimate until the next pass.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence
from functools import reduce
from operator import or_
from typing import Final, NamedTuple

from dfslib.model import FIRST_SNAPSHOT_INODE, ROOT, BlockId, Extent, InodeId, NodeId
from dfslib.namenode.history.snapshots import rows, shadows, table
from dfslib.namenode.history.snapshots.rows import Group, Row
from dfslib.namenode.history.space.usage import Candidate, Gain, Usage
from dfslib.tree import keys, records, stripes, versions
from dfslib.tree.lookup import is_below
from dfslib.tree.projects import NO_PROJECT, find_project
from dfslib.tree.transactions.engine import ReadTxn, prefix_end

_STEP: Final = 200
"""Pages and rows after which a step examines no further block: a few milliseconds."""
_FIRST_SHADOW: Final = InodeId(FIRST_SNAPSHOT_INODE)

_Span = tuple[int, int, int]
"""The start and end of a range of a block, and its holders as bits (`_Step`)."""


class Position(NamedTuple):
    """Where a pass continues: at the page `page` of the version with the `Kr` key `version`, or at the first ones.

    `projects` are those whose versions are left, starting with the current one. The shadow files follow them.
    """

    projects: Sequence[InodeId]
    version: bytes = b""
    page: bytes = b""


class Measured(NamedTuple):
    """A step's result. `shared` are the examined blocks that other pages use too. `position` is None at the end."""

    usage: Usage
    shared: set[BlockId]
    position: Position | None


class _File(NamedTuple):
    """A file that has history. `bit` stands for it among the holders of bytes; `order` is as in `Candidate`."""

    ino: InodeId
    bit: int
    project: InodeId
    order: tuple[int, int]
    rows: list[Row]


class _Use(NamedTuple):
    """A block's bytes by their holders, the evictable ones among them, and how many would still be in use without.

    `still_used` counts a byte once for each file or shadow that would use it.
    """

    by_holders: Counter[int]
    evictable: dict[int, int]
    still_used: int


def start(txn: ReadTxn) -> Position:
    """Return the start of a pass. It begins with what gives way first, so that even a part of it is useful."""
    return Position([project for project, _ in sorted(versions.scan_held(txn), key=lambda one: -one[1].bytes)])


def measure_some(position: Position, examined: Container[BlockId], txn: ReadTxn) -> Measured:
    """Measure the next blocks, except those that earlier steps have `examined`."""
    step = _Step(txn)
    for at, page in _pages(txn, position):
        if step.work >= _STEP:
            return Measured(step.usage, step.shared, at)
        step.work += 1
        for block in {extent.block for extent in page}:
            if block not in examined and block not in step.shared:
                step.examine(block)
    return Measured(step.usage, step.shared, None)


def _pages(txn: ReadTxn, position: Position) -> Iterator[tuple[Position, list[Extent]]]:
    """Yield the pages of history with their positions."""
    projects, version, page = position
    while projects:
        first, end = (keys.ranked_group(projects[0], rank) for rank in (0, versions.NO_DATA))
        for key, _ in txn.scan(version or first, end):
            prefix = keys.chunks(InodeId(keys.last_number(key)))
            for at, value in txn.scan(page if page.startswith(prefix) else prefix, prefix_end(prefix)):
                yield Position(projects, bytes(key), bytes(at)), records.decode_page(value)
        projects, version, page = projects[1:], b"", b""
    for at, value in txn.scan(page or keys.chunks(_FIRST_SHADOW), prefix_end(keys.CHUNKS)):
        yield Position((), page=bytes(at)), records.decode_page(value)


class _Step:
    """Holders are bits: one for each snapshot, one for live files, one for versions, and one for each `_File`."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self._snapshots = table.read_all(txn)
        self._live = 1 << len(self._snapshots)
        self._version = self._live << 1
        self._kept = sum(1 << at for at, one in enumerate(self._snapshots) if not one.is_automatic)
        self._readers: dict[Group, list[tuple[int, table.Snapshot]]] = {}
        self._charged: dict[InodeId, int] = {}
        self._files: dict[InodeId, _File] = {}
        self._numbered: list[_File] = []
        self.usage: Final = Usage()
        self.shared: Final = set[BlockId]()
        self.work = 0

    def examine(self, block: BlockId) -> None:
        record = records.used_block(self._txn, block)
        if (use := self._use(block, record.size)) is None:
            return
        for holders, size in use.by_holders.items():
            if not holders & self._live:
                self._count(holders, size)
        if (shards := stripes.shards_of(self._txn, record)) is not None:
            self._examine_stripe(block, shards)
        elif 2 * use.still_used < record.size and use.evictable:  # a block that stays half used is not compacted
            used, evictable = use.by_holders.total(), sum(use.evictable.values())
            freed = (used if 2 * record.live < record.size else record.size) - (used - evictable)
            self.usage.moved_max_bytes = max(self.usage.moved_max_bytes, use.still_used)
            for holders, size in use.evictable.items():  # files that share a block share its unused bytes
                gain = dict.fromkeys(record.nodes, share := freed * size // evictable)
                freed, evictable = freed - share, evictable - size
                self._propose(holders, size, Gain(Counter(gain), Counter(() if use.still_used else gain)))

    def _examine_stripe(self, block: BlockId, shards: stripes.Shards) -> None:
        """Count a stripe at its first shard in use, if all of it would be freed. Freeing a part takes space first."""
        used = [(shard, record.size) for shard, record in shards.items() if record.live]
        if block != used[0][0]:
            return
        evictable: Counter[int] = Counter()
        for shard, size in used:
            if (use := self._use(shard, size, is_examined=False)) is None or use.still_used:
                return
            evictable.update(use.evictable)
        gain: Counter[NodeId] = Counter()
        for record in shards.records:
            gain.update(dict.fromkeys(record.nodes, record.size))
        if evictable:
            self._propose(reduce(or_, evictable), evictable.total(), Gain(gain, gain.copy()))

    def _count(self, holders: int, size: int) -> None:
        project, usage = self._longest_lived(self._files_in(holders)).project, self.usage
        usage.held[project] += size
        if kept := holders & self._kept:
            usage.kept[project] += size
            if project and not kept & ~self._charged_to(project):
                usage.charged[project] += size
        if (only := holders & (self._version << 1) - 1).bit_count() == 1 and only < self._live:
            usage.frees[self._snapshots[only.bit_length() - 1].generation] += size

    def _propose(self, holders: int, size: int, gain: Gain) -> None:
        last = self._longest_lived(files := self._files_in(holders))
        self.usage.add_candidate(Candidate(frozenset(one.ino for one in files), last.project, last.order, size, gain))

    def _files_in(self, holders: int) -> list[_File]:
        found, rest = [], holders >> self._version.bit_length()
        while rest:
            found.append(self._numbered[at := rest.bit_length() - 1])
            rest ^= 1 << at
        return found

    @staticmethod
    def _longest_lived(files: Iterable[_File]) -> _File:
        return max(files, key=lambda file: (file.order, file.ino))

    def _use(self, block: BlockId, size: int, *, is_examined: bool = True) -> _Use | None:
        """Return who holds a block's bytes, or None if one live file uses all of them."""
        spans, still_used, staying = list[_Span](), 0, self._kept | self._live
        for count, (ino, offset) in enumerate(records.scan_references(self._txn, block)):
            self.work += 1
            if count and is_examined:
                self.shared.add(block)
            used = [extent for extent in records.get_page(self._txn, ino, offset) if extent.block == block]
            user = records.named_attr(self._txn, ino)
            if ino >= _FIRST_SHADOW:
                own = list(self._shadow_spans(ino, self._file(user.parent), used))
            elif user.is_sealed and (version := versions.find(self._txn, ino)) is not None and not version.bucket:
                own = list(self._version_spans(self._file(ino), used))
            elif any(extent.length == size for extent in used):
                return None
            else:
                own = _spans(used, self._live)
            heir = next((holders for _, _, holders in own if holders & staying), 0)  # it would take over these ranges
            still_used += sum(end - start for start, end, holders in own if holders == heir)
            spans += own
        by_holders = _bytes_by_holders(spans)
        return _Use(by_holders, {one: count for one, count in by_holders.items() if not one & staying}, still_used)

    def _version_spans(self, file: _File, used: list[Extent]) -> Iterator[_Span]:
        """Yield the ranges of a version's extents, and those that the file's rows would take over if it were freed."""
        yield from _spans(used, file.bit | self._version)
        if file.rows:
            yield from self._row_spans(file, file.rows, shadows.inherited(self._txn, used, file.rows[-1]))

    def _shadow_spans(self, shadow: InodeId, file: _File, used: list[Extent]) -> Iterator[_Span]:
        for at, row in enumerate(file.rows):  # a purged shadow has no row
            if row.shadow == shadow:
                yield from self._row_spans(file, file.rows[: at + 1], used)

    def _row_spans(self, file: _File, needing: Sequence[Row], used: list[Extent]) -> Iterator[_Span]:
        """Yield the ranges of extents with the readers of the last row, and of the earlier rows that need them."""
        for at in reversed(range(len(needing))):
            if not used:
                return
            self.work += 1
            if needing[at].is_evicted:
                yield from _spans(used, file.bit)
            elif readers := sum(bit for bit, _ in self._readers_of(needing[at], file.ino)):
                yield from _spans(used, file.bit | readers)
            used = shadows.inherited(self._txn, used, needing[at - 1]) if at else []

    def _readers_of(self, row: Row, file: InodeId) -> list[tuple[int, table.Snapshot]]:
        if row.group not in self._readers:
            readers = {one.generation for one in row.group.readers(self._snapshots)}
            self._readers[row.group] = [
                (1 << at, one) for at, one in enumerate(self._snapshots) if one.generation in readers
            ]
        return [(bit, one) for bit, one in self._readers[row.group] if file <= one.last_inode]

    def _file(self, ino: InodeId) -> _File:
        if ino not in self._files:
            saved = list(rows.scan(self._txn, keys.inode(ino)))
            self.work += len(saved)
            if (version := versions.find(self._txn, ino)) is not None:
                project, order = version.attr.project, (version.rank, version.time_ns)
            else:
                project = saved[-1].project if saved else NO_PROJECT
                order = max((self._order_of(row, ino) for row in saved if row.shadow), default=(0, 0))
            if project and find_project(self._txn, project) is None:
                project = NO_PROJECT
            self._files[ino] = _File(ino, self._version << 1 + len(self._numbered), project, order, saved)
            self._numbered.append(self._files[ino])
        return self._files[ino]

    def _order_of(self, row: Row, file: InodeId) -> tuple[int, int]:
        """A row's content has lived at least from its last write until the newest snapshot that has it."""
        if row.value is None or row.is_evicted or not (readers := self._readers_of(row, file)):
            return 0, 0
        seen_ns = readers[-1][1].created_ns
        return max(0, (seen_ns // 1000 - records.decode_attr(row.value).version) // 10**6).bit_length(), seen_ns

    def _charged_to(self, project: InodeId) -> int:
        """Return the charged snapshots that show a project's files. Others may retain them, but not for its users."""
        if project not in self._charged:
            self._charged[project] = sum(
                1 << at for at, one in enumerate(self._snapshots) if one.is_charged and self._shows(one, project)
            )
        return self._charged[project]

    def _shows(self, snapshot: table.Snapshot, project: InodeId) -> bool:
        if snapshot.project:
            return snapshot.project == project
        root = records.find_attr(self._txn, snapshot.root)
        if root is None or root.project:  # it was taken before the project was complete
            return root is not None and root.project == project
        return is_below(self._txn, project, {ROOT: False} | {root.ino: True})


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
