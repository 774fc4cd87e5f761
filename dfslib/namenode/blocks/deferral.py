"""Small writes: their bytes go into the metadata with the write's own transaction, and a moment later, many of them
together, to datanodes.

The write then waits for one fsync here, and not for three datanodes and then for that fsync; datanodes keep a few
large blocks of small files, in the order of their inodes, and not a file for each. Until then the bytes share the
fate of the metadata that names them: the next copy of it on the datanodes has them, too.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from dfslib.errors import DfsError, NoSpace, NotEnoughDatanodes, Unavailable
from dfslib.model import REPLICATION_ALL, Attr, BlockId, InodeId, format_block
from dfslib.namenode.blocks.moving import Mover, UsedPiece, Writer, pieces_of
from dfslib.namenode.metadata.engine import MetadataEngine, ReadTxn, Txn
from dfslib.namenode.namespace import content, records
from dfslib.namenode.namespace.deferred import drop_unused, find_deferred, scan_deferred
from dfslib.runtime.logs import event
from dfslib.wire.routes import MAX_ORIGIN_BYTES, ORIGIN_OVERHEAD

log = logging.getLogger("dfs.deferral")

DEFERRED_MAX: Final = 64 << 10
"""Bytes of one write. More is brought to the datanodes at once: for that it is the bytes that take the time."""
TOTAL_MAX: Final = 64 << 20
"""Bytes in the metadata at a time: datanodes that are away or slow do not fill the namenode's disk."""
_BATCH_PIECES: Final = 256
"""In one transaction: some 10 ms of the writer's time."""
_BATCH_BYTES: Final = 8 << 20
_PATHS_MAX: Final = 20_000
"""Known at a time; who sends more small files than that within a second has some of them found by number only."""
_ROUNDS_MAX: Final = 8
"""For one file: a second round is needed where copies of other files come into it during the first."""


class _Batch(NamedTuple):
    """What goes into one new block."""

    pieces: list[UsedPiece]
    data: bytes
    copies: int


class _Plan(NamedTuple):
    """`unused`: blocks that were overwritten or removed before they got anywhere."""

    batches: list[_Batch]
    unused: list[BlockId]
    paths: Mapping[InodeId, bytes]


class _Counted(NamedTuple):
    """`size_bytes` were deferred when everything was seen that had been settled of `settled` bytes in all, and moved of
    `moved`."""

    size_bytes: int
    settled: int
    moved: int


class Admission:
    """A write that is to be deferred: a context, inside which its transaction is asked for and waited for.

    `may_stay`: whether the file that it comes to may have these bytes deferred, asked in the transaction."""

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
        """`keeps_without_datanodes`: while there is none at all, files of up to DEFERRED_MAX bytes stay in the
        metadata. That is for metadata that is on several machines by itself."""
        self._engine = engine
        self._writer = writer
        self._mover = mover
        self._keeps_without_datanodes = keeps_without_datanodes
        self.new_id = new_id
        self._open = 0
        """Bytes that were admitted, and whose transactions may be still to be asked for."""
        self._settled = 0
        """Bytes of all transactions that were asked for, whatever became of them. Only ever grows."""
        self._moved = 0
        """Bytes that datanodes have taken, and that are deferred no more. Only ever grows."""
        self._in_transit = 0
        """Bytes of the block that is being written."""
        self._counted: _Counted | None = None
        """The last count; none yet, where an earlier process may have left some."""
        self._refused: Counter[InodeId] = Counter()
        self._paths: dict[InodeId, bytes] = {}
        """Of files with deferred bytes, for who finds blocks that no metadata knows. The writer's thread adds to it."""
        self._moving = asyncio.Lock()
        self._waits = False
        """For datanodes that take it; said once."""

    def admit(self, ino: InodeId, size: int, copies: int | None, path: bytes = b"") -> Admission | None:
        """Whether a write of `size` bytes is to be deferred now: then the admission is to be entered, and its
        transaction asked for, in the same step. Raises NotEnoughDatanodes or NoSpace where it could not be brought to
        datanodes: then it is refused, as one that is not deferred would be. `copies` is None for who has just asked
        whether there is room. `path`: of the file, where that is known."""
        if not 0 < size <= DEFERRED_MAX or ino in self._refused or self._bytes + size > TOTAL_MAX:
            return None
        if copies is not None:
            self.check_space(copies, self._unsent_bytes + size)
        self._open += size
        return Admission(partial(self._settle, size), partial(self._take, ino, path, self.is_alone))

    def owe(self, size: int) -> Admission:
        """For bytes of which a mount's programs know that they are written. They are taken whatever there is already;
        `has_room` keeps mounts from going on with that."""
        self._open += size
        return Admission(partial(self._settle, size), lambda attr: True)

    @property
    def has_room(self) -> bool:
        """Whether mounts may tell of bytes after they have written them."""
        if self.is_alone or self._bytes > TOTAL_MAX // 2:
            return False
        try:
            self._writer.check_space(REPLICATION_ALL, TOTAL_MAX)
        except (NoSpace, NotEnoughDatanodes):
            return False
        return True

    def check_space(self, copies: int, size: int = 0) -> None:
        """Raise NotEnoughDatanodes or NoSpace if small writes, of so many bytes in all, have no chance now."""
        if not self.is_alone:
            self._writer.check_space(copies, size)

    @property
    def is_alone(self) -> bool:
        """There is no datanode, and small files are kept all the same."""
        return self._keeps_without_datanodes and not self._writer.has_datanodes

    @property
    def size_alone(self) -> int | None:
        """Bytes that are kept because there is no datanode; None where that is not so."""
        return self._bytes if self.is_alone else None

    def _take(self, ino: InodeId, path: bytes, is_alone: bool, attr: Attr) -> bool:
        """See Admission.may_stay. Whoever is in `none_of` waits for what was admitted for his file, but not for what
        has come to it by a path since."""
        if (attr.ino != ino and attr.ino in self._refused) or (is_alone and attr.size > DEFERRED_MAX):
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
        """Bring all that is deferred to datanodes, as far as they take it."""
        if self._counted is None:
            await self._count()
        if not self._bytes or self.is_alone:
            return
        async with self._moving:
            try:
                self._writer.check_space(REPLICATION_ALL)  # all that is deferred is not read in vain every second
                await self._carry_out(await asyncio.to_thread(self._engine.read, self._plan))
                self._waits = False
            except DfsError as error:
                if not self._waits:
                    log.warning(event("deferred writes wait", error=error))
                self._waits = True
        await self._count()

    @property
    def size_bytes(self) -> int:
        """A bound on the bytes that datanodes are still to take."""
        return self._bytes

    @property
    def has_any(self) -> bool:
        """Whether bytes of any file may be deferred."""
        return self._bytes > 0

    @contextlib.asynccontextmanager
    async def none_of(self, ino: InodeId) -> AsyncIterator[None]:
        """Inside, until it first waits, nothing of a file is deferred: for readers that know of datanodes only.

        Raises what keeps the datanodes from taking it, Unavailable where more and more of it comes to be deferred.
        """
        self._refused[ino] += 1
        try:
            if self._bytes:
                await self._count()  # behind every write that was admitted before
                await self._bring_away(ino)
            yield
        finally:
            self._refused[ino] -= 1
            if not self._refused[ino]:
                del self._refused[ino]

    async def _bring_away(self, ino: InodeId) -> None:
        """Return when nothing of a file is deferred. It looks again after each round: meanwhile the file may have
        been made to share what others have deferred."""
        for _ in range(_ROUNDS_MAX):
            if not self._engine.read(lambda txn: _deferred_of(txn, ino)):
                return
            async with self._moving:
                await self._carry_out(self._engine.read(lambda txn: self._plan(txn, ino)))
        raise Unavailable("the file is written faster than datanodes take it: ask again")

    @property
    def _bytes(self) -> int:
        """In the metadata, or admitted to it: never too few, and 0 only where there are none."""
        if self._counted is None:
            return max(1, self._open + self._settled)
        return self._counted.size_bytes + self._settled - self._counted.settled + self._open

    @property
    def _unsent_bytes(self) -> int:
        """Those of `_bytes` that no datanode has been sent, rather too few: a write is refused by them. A heartbeat may
        tell of the others at once, and then they are missing from the free space already."""
        moved = self._moved - (0 if self._counted is None else self._counted.moved)
        return max(0, self._bytes - moved - self._in_transit)

    async def _count(self) -> None:
        """Transactions run in the order in which they are asked for: this one sees what was settled before it, and
        whatever comes meanwhile is added to what it finds. So no count, however many are under way, takes away what
        it has not seen."""
        settled, moved = self._settled, self._moved
        found = _Counted(await self._engine.transact(_count_bytes), settled, moved)
        if self._counted is None or found.settled >= self._counted.settled:
            self._counted = found

    async def _carry_out(self, plan: _Plan) -> None:
        """Raises NotEnoughDatanodes or NoSpace; what was not moved stays where it is."""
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
        """All that is deferred, or what one file uses of it, in the order of the files' bytes: so they become few
        extents."""
        deferred = dict(scan_deferred(txn)) if ino is None else _deferred_of(txn, ino)
        pieces = pieces_of(txn, deferred)
        by_copies: dict[int, list[UsedPiece]] = {}
        paths: dict[InodeId, bytes] = {}
        in_order = sorted((p for used in pieces.values() for p in used), key=attrgetter("ino", "offset"))
        for owner, of_file in groupby(in_order, attrgetter("ino")):
            paths[owner] = self._paths.get(owner, b"")
            copies = self._writer.copies(records.get_attr(txn, owner).replication)
            by_copies.setdefault(copies, []).extend(of_file)
        batches = [
            _Batch(batch, b"".join(deferred[piece.block][piece.start : piece.end] for piece in batch), copies)
            for copies, of_kind in by_copies.items()
            for batch in _batches(of_kind, paths)
        ]
        return _Plan(batches, [block for block, used in pieces.items() if not used], paths)


def _batches(pieces: list[UsedPiece], paths: Mapping[InodeId, bytes]) -> Iterator[list[UsedPiece]]:
    batch: list[UsedPiece] = []
    size = origins = 0
    for piece in pieces:
        origin = len(paths[piece.ino]) + ORIGIN_OVERHEAD
        is_full = size + piece.size > _BATCH_BYTES or origins + origin > MAX_ORIGIN_BYTES
        if batch and (is_full or len(batch) == _BATCH_PIECES):
            yield batch
            batch, size, origins = [], 0, 0
        batch.append(piece)
        size += piece.size
        origins += origin
    if batch:
        yield batch


def _drop(txn: Txn, blocks: list[BlockId]) -> None:
    for block in blocks:
        drop_unused(txn, block)


def _count_bytes(txn: ReadTxn) -> int:
    return sum(len(data) for _, data in scan_deferred(txn))


def _deferred_of(txn: ReadTxn, ino: InodeId) -> dict[BlockId, bytes]:
    blocks = {extent.block for extent in content.read_extents(txn, ino)}
    return {block: data for block in blocks if (data := find_deferred(txn, block)) is not None}
