"""Plans defragmentation: finds the ranges of overwritten files that are worth rewriting into whole blocks.

A change queues a chunk in the metadata (`sf` in keys.py) when it splits a page, or leaves more than an eighth of a
block unused. The queue therefore survives restarts. A sweep examines each queued chunk in windows, and plans at most
one new block for each. It only reads; compaction.py moves the bytes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from dfslib.model import BLOCK_SIZE, Attr, BlockId, Extent, InodeId
from dfslib.namenode.blocks.moving import PIECES_MAX, UsedPiece, piece_of
from dfslib.tree import content, extents, keys, records
from dfslib.tree.content import Range
from dfslib.tree.records import BlockRecord
from dfslib.tree.transactions.engine import ReadTxn, Txn

_WINDOW_BYTES: Final = 16 << 20
"""The most bytes in a new block. Windows are aligned, so that a later rewrite releases that block whole."""
_WINDOW_EXTENTS: Final = 8192
"""The most extents examined at once and moved in one transaction."""
_REST_NS: Final = 10 * 10**9
"""A file whose content has not changed for this long is at rest."""
_SAVED_MIN: Final = 32
"""The fewest extents that merging must remove."""
_LONG_BYTES: Final = 1 << 20
"""An extent of this length gains nothing from being merged."""
_WASTEFUL_MIN_BYTES: Final = 128 << 10
"""Fewer bytes in wasteful blocks do not get a block of their own. Compaction packs them with other files."""
_SKIPPED_MAX: Final = 1000
"""The most queued chunks that one step passes over."""
_CLONES_MAX: Final = 32
"""The most other files that are examined per block, and that are moved along per window."""
_RETRY_ROUNDS_MAX: Final = 30
"""The longest extra pause after a pass that had to postpone work. The pause doubles with each such pass."""


class Policy(NamedTuple):
    """When and how fast a sweep rewrites.

    It visits either the files that are `at_rest` or the others. It merges extents if that moves at most
    `bytes_per_extent` for each extent removed, and empties the blocks for which `is_wasteful` is true. One round moves
    about `round_bytes`. Each pass over the queue starts after `pause_rounds` in which the queue was not empty.
    """

    at_rest: bool
    bytes_per_extent: int
    is_wasteful: Callable[[BlockRecord], bool]
    round_bytes: int
    pause_rounds: int


AT_REST: Final = Policy(True, 256 << 10, extents.is_wasteful, 32 * _WINDOW_BYTES, 0)
BUSY: Final = Policy(False, 16 << 10, attrgetter("is_sparse"), _WINDOW_BYTES, 150)
"""A file that is being written will be fragmented again, so only its worst ranges are rewritten, and slowly."""


class Plan(NamedTuple):
    """The pieces of a window to rewrite, in file order, and the records of their blocks.

    `clones` are the other files that use some of these pieces at the same offsets. They are moved along. `finished` is
    the chunk's queue entry if this was its last window and none of them needs work, and otherwise None.
    """

    file: Attr
    window: range
    pieces: list[UsedPiece]
    blocks: Mapping[BlockId, BlockRecord]
    clones: list[Attr]
    finished: bytes | None

    @property
    def size(self) -> int:
        return sum(piece.size for piece in self.pieces)

    @property
    def within(self) -> list[Range]:
        return [Range(attr.ino, self.window.start, self.window.stop) for attr in (self.file, *self.clones)]


class Sweep:
    """A position in the queue of fragmented chunks. It is kept in memory, so a restart begins the pass again."""

    def __init__(self, policy: Policy) -> None:
        self.policy: Final = policy
        self._ino, self._offset = 0, 0
        self._pause_rounds = policy.pause_rounds
        self._retry_rounds = 0
        self._has_postponed = False
        self._entry: bytes | None = None
        """The queue entry as it was at the start of the current chunk, or None once a window of it needs work."""

    def step(self, txn: ReadTxn, now_ns: int) -> Plan | None:
        """Plan the next window, or return None if this round has no more. Deferred and lost blocks stay."""
        if self._pause_rounds:
            self._pause_rounds -= any(records.scan_fragmented(txn))
            return None
        if (file := self._seek(txn, now_ns)) is None:
            return None
        start, end = self._offset, (self._offset // _WINDOW_BYTES + 1) * _WINDOW_BYTES
        found, rest = content.read_some(txn, file.ino, start, end, _WINDOW_EXTENTS)
        chunk_end = (keys.chunk_of(start) + 1) * BLOCK_SIZE
        window = range(start, rest or (end if end < file.size else chunk_end))
        blocks = {block: records.used_block(txn, block) for block in {extent.block for extent in found}}
        movable = [one for one in found if blocks[one.block].nodes]
        clones: list[Attr] = []
        if chosen := _choose(movable, blocks, AT_REST):
            unshared, clones = _spare_shared(txn, file.ino, window, movable, blocks)
            if unshared != movable:
                movable, chosen = unshared, _choose(unshared, blocks, AT_REST)
        if start % BLOCK_SIZE == 0:
            self._entry = txn.get(keys.fragmented(file.ino, keys.chunk_of(start)))
        has_deferred = any(record.deferred for record in blocks.values())
        if chosen or has_deferred:
            self._entry = None
        if has_deferred and self.policy.at_rest:
            self.postpone()
        self._offset = window.stop
        if chosen and not self.policy.at_rest:
            chosen = _choose(movable, blocks, self.policy)
        pieces = [piece_of(file.ino, one) for one in chosen]
        return Plan(file, window, pieces, blocks, clones, self._entry if window.stop == chunk_end else None)

    def postpone(self) -> None:
        """Record that the last window cannot be finished now. Its chunk stays queued, and the next pass waits."""
        self._has_postponed, self._entry = True, None

    @property
    def is_stalled(self) -> bool:
        """Whether this pass or the previous one has postponed a window."""
        return self._has_postponed or self._retry_rounds > 0

    def _seek(self, txn: ReadTxn, now_ns: int) -> Attr | None:
        """Advance to the next queued chunk that this sweep is responsible for, and return its file."""
        queue = records.scan_fragmented(txn, self._ino, keys.chunk_of(self._offset))
        for skipped, (ino, index) in enumerate(queue):
            if (ino, index) != (self._ino, keys.chunk_of(self._offset)):
                self._ino, self._offset = ino, index * BLOCK_SIZE
            if skipped == _SKIPPED_MAX:
                return None
            file = records.named_attr(txn, ino)
            if _is_at_rest(file, now_ns) == self.policy.at_rest:
                return file
        self._retry_rounds = min(2 * self._retry_rounds or 1, _RETRY_ROUNDS_MAX) if self._has_postponed else 0
        self._has_postponed = False
        self._ino, self._offset, self._pause_rounds = 0, 0, self.policy.pause_rounds + self._retry_rounds
        return None


def dequeue(plan: Plan, txn: Txn) -> None:
    """Remove a finished chunk from the queue, unless a change has queued it again."""
    key = keys.fragmented(plan.file.ino, keys.chunk_of(plan.window.start))
    if txn.get(key) == plan.finished:
        txn.delete(key)


def is_left_to_sweeps(txn: ReadTxn, block: BlockId, record: BlockRecord, now_ns: int) -> bool:
    """Return whether a sparse block should wait for defragmentation, which would move the same bytes again.

    Busy files are defragmented slowly, so their nearly empty blocks do not wait.
    """
    return any(
        txn.get(keys.fragmented(ino, keys.chunk_of(start))) is not None
        and (record.live * 8 > record.size or _is_at_rest(records.named_attr(txn, ino), now_ns))
        for ino, start in islice(records.scan_references(txn, block), _SKIPPED_MAX)
    )


def _is_at_rest(file: Attr, now_ns: int) -> bool:
    """Return whether a file has been unchanged for a while. Its version is the time of its last change.

    A clock that has jumped only selects the other policy.
    """
    return abs(now_ns - file.version * 1000) >= _REST_NS


def _choose(movable: Sequence[Extent], blocks: Mapping[BlockId, BlockRecord], policy: Policy) -> list[Extent]:
    """Return the extents worth moving: runs of short ones, and those in wasteful blocks.

    Every move removes extents or frees space, so a file at rest is not rewritten forever.
    """
    short = [run for run in extents.runs([one for one in movable if one.length < _LONG_BYTES]) if len(run) > 1]
    merged = [one for run in short for one in run]
    if len(merged) - len(short) < max(_SAVED_MIN, extents.allocated(merged) // policy.bytes_per_extent):
        merged = []
    wasteful = [one for one in movable if policy.is_wasteful(blocks[one.block])]
    if extents.allocated(wasteful) < max(_WASTEFUL_MIN_BYTES, extents.allocated(movable) // 16):
        wasteful = []
    chosen = {*merged, *wasteful}
    runs = list(extents.runs(movable))
    if len(runs) > PIECES_MAX or 2 * extents.allocated(chosen) <= extents.allocated(movable):
        runs = list(extents.runs([one for one in movable if one in chosen]))  # otherwise the rest is worth moving too
    return [one for run in runs[:PIECES_MAX] for one in run]


def _spare_shared(
    txn: ReadTxn, ino: InodeId, window: range, found: list[Extent], blocks: Mapping[BlockId, BlockRecord]
) -> tuple[list[Extent], list[Attr]]:
    """Return the extents that can move without being stored twice, and the clones that must move along.

    A clone's extent moves along if it lies within one of this file. Otherwise the shared bytes stay where they are,
    unless they are less than a quarter of the window: then merging is worth the second copy.
    """
    own = extents.bytes_by_block(found)
    others = {
        other
        for block, used in own.items()
        if blocks[block].live > used
        for other in islice(records.scan_users(txn, block), _CLONES_MAX)
    }
    staying: set[Extent] = set()
    clones: list[Attr] = []
    files = dict.fromkeys(own, 1)
    for other in sorted(others - {ino}):
        shared = list(_shared_with(txn, other, window, found))
        if shared and len(clones) < _CLONES_MAX:
            clones.append(records.named_attr(txn, other))
            staying.update(one for one, theirs in shared if theirs.offset < one.offset or theirs.end > one.end)
            for block in {one.block for one, _ in shared}:
                files[block] += 1
        else:
            staying.update(one for one, _ in shared)
    # More live bytes than these files can account for are shared at other offsets, or with even more files.
    staying.update(one for one in found if blocks[one.block].live > blocks[one.block].size * files[one.block])
    if 4 * extents.allocated(staying) < extents.allocated(found):
        return found, clones
    return [one for one in found if one not in staying], clones


def _shared_with(txn: ReadTxn, other: InodeId, window: range, found: list[Extent]) -> Iterator[tuple[Extent, Extent]]:
    """Yield each of the sorted extents with those of another file that map the same offsets to the same bytes."""
    for theirs in content.read_range(txn, other, window.start, window.stop):
        first = bisect_right(found, theirs.offset, key=attrgetter("end"))
        for one in found[first : bisect_left(found, theirs.end, lo=first, key=attrgetter("offset"))]:
            if one.block == theirs.block and one.offset - one.block_offset == theirs.offset - theirs.block_offset:
                yield one, theirs
