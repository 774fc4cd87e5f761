"""Deferred writes: a small write's bytes are stored in the metadata, and moved to datanodes in a batch shortly after.

The write then waits for one local fsync, not for three datanodes and then that fsync. Datanodes keep a few large blocks
of small files in inode order, not one file for each. Until they are moved, the bytes are as safe as the metadata: the
next metadata archive on the datanodes includes them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import partial
from itertools import chain, groupby
from operator import attrgetter
from typing import Final, NamedTuple

from dfslib.errors import DfsError, NoSpace, NotEnoughDatanodes, Unavailable
from dfslib.model import REPLICATION_ALL, Attr, BlockId, InodeId, format_block
from dfslib.namenode.blocks.moving import Mover, UsedPiece, Writer, pieces_of
from dfslib.namenode.history.snapshots.view import SnapshotView
from dfslib.runtime.logs import event
from dfslib.tree import records
from dfslib.tree.deferred import drop_unused, find_deferred, scan_deferred
from dfslib.tree.transactions.engine import MetadataEngine, ReadTxn, Txn
from dfslib.wire.routes import MAX_ORIGIN_BYTES, ORIGIN_OVERHEAD
from dfslib.wire.session import DEFERRED_MAX

log = logging.getLogger("dfs.deferral")

TOTAL_MAX: Final = 64 << 20
"""The most deferred bytes at a time, so that slow or absent datanodes cannot fill the namenode's disk."""
_BATCH_PIECES: Final = 256
"""Pieces moved per transaction: about 10 ms of the writer's time."""
_BATCH_BYTES: Final = 8 << 20
_PATHS_MAX: Final = 20_000
"""The most paths remembered. Beyond that, some files appear in a block's origins by inode number only."""
_ROUNDS_MAX: Final = 8
"""The most rounds to flush one file. Another round is needed if deferred data is copied into it meanwhile."""


class _Batch(NamedTuple):
    """The contents of one new block."""

    pieces: list[UsedPiece]
    data: bytes
    copies: int


class _Plan(NamedTuple):
    """A plan for moving deferred bytes from the metadata to datanodes, with one batch per new block.

    `unused` are deferred blocks that were overwritten or removed before they could be moved.
    """

    batches: list[_Batch]
    unused: list[BlockId]
    paths: Mapping[InodeId, bytes]


class _Counted(NamedTuple):
    """The result of counting the deferred bytes in the metadata.

    `settled` and `moved` are the running totals of bytes submitted and of bytes moved to datanodes when the count
    started.
    """

    size_bytes: int
    settled: int
    moved: int


class Admission:
    """Permission to store one small write in the metadata instead of on datanodes.

    Submit and await the write's transaction inside this context. `may_stay` is called in the transaction with the
    target file, and returns whether the bytes may be deferred.
    """

    def __init__(self, settle: Callable[[], None], may_stay: Callable[[Attr], bool]) -> None:
        self._settle = settle
        self.may_stay = may_stay

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self._settle()


class Deferral:
    def __init__(
        self,
        engine: MetadataEngine,
        writer: Writer,
        mover: Mover,
        new_id: Callable[[], BlockId],
        *,
        keeps_without_datanodes: bool = False,
    ) -> None:
        """Set up deferred writes.

        With `keeps_without_datanodes`, files of up to DEFERRED_MAX bytes stay in the metadata while the cluster has no
        datanodes. Use it only if the metadata itself is replicated.
        """
        self._engine = engine
        self._writer = writer
        self._mover = mover
        self._keeps_without_datanodes = keeps_without_datanodes
        self.new_id = new_id
        self._open = 0
        """Bytes admitted whose transactions may not have been submitted yet."""
        self._settled = 0
        """Total bytes of all submitted transactions, whatever their outcome. Never decreases."""
        self._moved = 0
        """Total bytes moved to datanodes. Never decreases."""
        self._in_transit = 0
        """Bytes of the block that is being written."""
        self._counted: _Counted | None = None
        """The latest count. It is None at first, because an earlier process may have left deferred bytes."""
        self._refused: Counter[InodeId] = Counter()
        self._paths: dict[InodeId, bytes] = {}
        """The paths of files with deferred bytes, recorded in blocks for /lost+found. The writer thread adds to it."""
        self._moving = asyncio.Lock()
        self._is_stalled = False
        """Whether the last move failed. The warning is logged only once."""

    def admit(self, ino: InodeId, size: int, copies: int | None, path: bytes = b"") -> Admission | None:
        """Return an Admission if a write of `size` bytes should be deferred now, or else None.

        The caller must enter it and submit the transaction with no await in between. Raises NotEnoughDatanodes or
        NoSpace if datanodes could not take the bytes, just as for a direct write. Pass None for `copies` if free space
        was just checked. `path` is the file's path, if it is known.
        """
        if not 0 < size <= DEFERRED_MAX or ino in self._refused or self._bytes + size > TOTAL_MAX:
            return None
        if copies is not None:
            self.check_space(copies, self._unsent_bytes + size)
        self._open += size
        return Admission(partial(self._settle, size), partial(self._take, ino, path, self.is_metadata_only))

    def admit_acknowledged(self, size: int) -> Admission:
        """Allow `size` bytes to be deferred regardless of limits, because a mount has already acknowledged them to its
        programs.

        `allows_write_back` is what stops mounts from acknowledging more.
        """
        self._open += size
        return Admission(partial(self._settle, size), lambda attr: True)

    @property
    def allows_write_back(self) -> bool:
        """Whether mounts may acknowledge writes before they flush them to the namenode."""
        if self.is_metadata_only or self._bytes > TOTAL_MAX // 2:
            return False
        try:
            self._writer.check_space(REPLICATION_ALL, TOTAL_MAX)
        except (NoSpace, NotEnoughDatanodes):
            return False
        return True

    def check_space(self, copies: int, size: int = 0) -> None:
        """Raise NotEnoughDatanodes or NoSpace if small writes totalling `size` bytes cannot succeed now."""
        if not self.is_metadata_only:
            self._writer.check_space(copies, size)

    @property
    def is_metadata_only(self) -> bool:
        """Whether the cluster has no datanodes and keeps small files in the metadata instead."""
        return self._keeps_without_datanodes and not self._writer.has_datanodes

    @property
    def metadata_only_bytes(self) -> int | None:
        """The bytes kept in the metadata because there are no datanodes, or None if not `is_metadata_only`."""
        return self._bytes if self.is_metadata_only else None

    def _take(self, ino: InodeId, path: bytes, is_metadata_only: bool, attr: Attr) -> bool:
        """Return whether a write to the file `attr` may be deferred, and remember its path (`Admission.may_stay`).

        `flushed` waits for writes admitted for its inode, but not for those whose path has resolved to that inode
        since. Such writes must not be deferred.
        """
        if (attr.ino != ino and attr.ino in self._refused) or (is_metadata_only and attr.size > DEFERRED_MAX):
            return False
        if path:
            if len(self._paths) >= _PATHS_MAX:
                self._paths.clear()
            self._paths[attr.ino] = path
        return True

    def _settle(self, size: int) -> None:
        self._open -= size
        self._settled += size

    async def run_once(self) -> None:
        """Move all deferred bytes to datanodes, as far as they accept them."""
        if self._counted is None:
            await self._count()
        if not self._bytes or self.is_metadata_only:
            return
        async with self._moving:
            try:
                self._writer.check_space(REPLICATION_ALL)  # avoids reading all deferred bytes every second for nothing
                await self._execute(await asyncio.to_thread(self._engine.read, self._plan))
                self._is_stalled = False
            except DfsError as error:
                if not self._is_stalled:
                    log.warning(event("cannot move deferred writes to datanodes", error=error))
                self._is_stalled = True
        await self._count()

    @property
    def size_bytes(self) -> int:
        """An upper bound on the bytes still to be moved to datanodes."""
        return self._bytes

    @property
    def has_any(self) -> bool:
        """Whether bytes of any file may be deferred."""
        return self._bytes > 0

    @contextlib.asynccontextmanager
    async def flushed(self, ino: InodeId) -> AsyncIterator[None]:
        """Move a file's deferred bytes to datanodes, for readers that can only use those.

        None of its bytes are deferred inside the context, up to the first await. Raises NotEnoughDatanodes or NoSpace
        if the move fails, and Unavailable if the file keeps gaining deferred bytes.
        """
        self._refused[ino] += 1
        try:
            if self._bytes:
                await self._count()  # runs after every write admitted so far
                await self._flush_file(ino)
            yield
        finally:
            self._refused[ino] -= 1
            if not self._refused[ino]:
                del self._refused[ino]

    async def _flush_file(self, ino: InodeId) -> None:
        """Move a file's deferred bytes until none are left. During a round, a copy may make it share more of them."""
        for _ in range(_ROUNDS_MAX):
            if not self._engine.read(lambda txn: _deferred_of(txn, ino)):
                return
            await self._writer.wait_for_datanodes(REPLICATION_ALL)
            async with self._moving:
                await self._execute(self._engine.read(lambda txn: self._plan(txn, ino)))
        raise Unavailable("the file is being written faster than datanodes can store it: retry")

    @property
    def _bytes(self) -> int:
        """An upper bound on the bytes that are deferred or admitted. It is 0 only if there are none."""
        if self._counted is None:
            return max(1, self._open + self._settled)
        return self._counted.size_bytes + self._settled - self._counted.settled + self._open

    @property
    def _unsent_bytes(self) -> int:
        """A lower bound on the deferred bytes not sent to datanodes yet, used to refuse writes for lack of space.

        Bytes already sent are left out, because a heartbeat may have deducted them from the free space.
        """
        moved = self._moved - (0 if self._counted is None else self._counted.moved)
        return max(0, self._bytes - moved - self._in_transit)

    async def _count(self) -> None:
        """Recount the bytes that are deferred in the metadata.

        Transactions run in submission order, so the count sees every write submitted before it, and later writes are
        added to its result. Concurrent counts therefore never lose bytes that they have not seen.
        """
        settled, moved = self._settled, self._moved
        found = _Counted(await self._engine.transact(_count_bytes), settled, moved)
        if self._counted is None or found.settled >= self._counted.settled:
            self._counted = found

    async def _execute(self, plan: _Plan) -> None:
        """Move the planned batches. Raises NotEnoughDatanodes or NoSpace; the remaining bytes then stay deferred."""
        if plan.unused:
            await self._engine.transact(lambda txn: _drop(txn, plan.unused))
        for batch in plan.batches:
            self._in_transit = len(batch.data)
            try:
                ref = await self._mover.move(batch.pieces, batch.data, batch.copies, plan.paths)
            finally:
                self._in_transit = 0
            self._moved += len(batch.data)
            for piece in batch.pieces:
                self._paths.pop(piece.ino, None)
            log.debug(event("deferred writes moved", pieces=len(batch.pieces), block=format_block(ref.block)))

    def _plan(self, txn: ReadTxn, ino: InodeId | None = None) -> _Plan:
        """Plan the move of all deferred bytes, or of one file's. They are sorted by file and offset, so that they merge
        into few extents.
        """
        deferred = dict(scan_deferred(txn)) if ino is None else _deferred_of(txn, ino)
        pieces = pieces_of(txn, deferred)
        by_copies: dict[int, list[UsedPiece]] = {}
        paths: dict[InodeId, bytes] = {}
        in_order = sorted(chain.from_iterable(pieces.values()), key=attrgetter("ino", "offset"))
        for owner, of_file in groupby(in_order, attrgetter("ino")):
            paths[owner] = self._paths.get(owner, b"")
            copies = self._writer.copies(records.named_attr(txn, owner).replication)
            by_copies.setdefault(copies, []).extend(of_file)
        batches = [
            _Batch(batch, b"".join([deferred[piece.block][piece.start : piece.end] for piece in batch]), copies)
            for copies, of_kind in by_copies.items()
            for batch in _batches(of_kind, paths)
        ]
        return _Plan(batches, [block for block, used in pieces.items() if not used], paths)


def _batches(pieces: list[UsedPiece], paths: Mapping[InodeId, bytes]) -> Iterator[list[UsedPiece]]:
    batch: list[UsedPiece] = []
    size = origins = 0
    for piece in pieces:
        origin = len(paths[piece.ino]) + ORIGIN_OVERHEAD
        is_full = size + (more := piece.size) > _BATCH_BYTES or origins + origin > MAX_ORIGIN_BYTES
        if batch and (is_full or len(batch) == _BATCH_PIECES):
            yield batch
            batch, size, origins = [], 0, 0
        batch.append(piece)
        size += more
        origins += origin
    if batch:
        yield batch


def _drop(txn: Txn, blocks: list[BlockId]) -> None:
    for block in blocks:
        drop_unused(txn, block)


def _count_bytes(txn: ReadTxn) -> int:
    return sum(len(data) for _, data in scan_deferred(txn))


def _deferred_of(txn: ReadTxn, ino: InodeId) -> dict[BlockId, bytes]:
    txn = SnapshotView(txn)
    if (extents := records.few_extents(txn, ino, _BATCH_PIECES)) is None:
        return {block: data for block, data in scan_deferred(txn) if any(records.scan_references(txn, block, ino))}
    blocks = {extent.block for extent in extents}
    return {block: data for block in blocks if (data := find_deferred(txn, block)) is not None}
