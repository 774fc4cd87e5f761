"""Reads open files from buffered writes and the block cache, and reads ahead for sequential readers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotEnoughDatanodes, NotFound, SessionLost, Unavailable
from dfslib.model import Buffer, Extent, InodeId
from dfslib.peer.blocks.block_cache import PAGE, UNIT, BlockCache, CachedPiece
from dfslib.peer.blocks.layout import WINDOW, KnownExtents, start_after, window_of
from dfslib.peer.blocks.local import LocalReader
from dfslib.peer.blocks.parts import Parts
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.writer import Writer
from dfslib.vfs.filesystem import ReadDone
from dfslib.wire import session as wire

log = logging.getLogger("dfs.reader")

_NEAR: Final = 1 << 20
"""A read this close still counts as sequential: the kernel sends its own read-ahead requests in any order."""
_NEAR_FIRST: Final = 128 << 10
"""The stricter distance for a handle that is not sequential yet: random reads sometimes land close together."""
_WINDOW_FIRST: Final = 512 << 10
_WINDOW_MAX: Final = 16 << 20
_FETCH: Final = 2 << 20
"""The size of one datanode request for a sequential reader."""
_LONG: Final = 512 << 10
"""With requests this large, the kernel already reads ahead enough, so the local disk needs no hint."""
_ATTEMPTS: Final = 5
_PAUSE_FIRST_S: Final = 0.2
_PAUSE_MAX_S: Final = 2.0
"""While a block's holders are down, each attempt makes every other datanode query the namenode."""
_ZEROS: Final = memoryview(bytes(1 << 20))


class _Part(NamedTuple):
    """Bytes of one version of a file. `is_last`: they reach its end, so any later bytes belong to another version."""

    data: list[Buffer]
    is_last: bool


class Reader:
    def __init__(
        self, session: SessionClient, parts: Parts, leases: LeaseTable, cache: BlockCache, local: LocalReader,
        limit_bytes: int, timeout_s: float, clock: Clock,
    ) -> None:  # fmt: skip
        """`timeout_s` is how long a read waits for the holders of a block."""
        self._session = session
        self._parts = parts
        self._leases = leases
        self._cache = cache
        self._local = local
        self._window_max = min(_WINDOW_MAX, limit_bytes // 4)
        self._timeout_s = timeout_s
        self._monotonic = clock.monotonic_s
        self._asked: dict[tuple[InodeId, int], asyncio.Future[bool]] = {}
        """The layout requests in flight, by inode and start. Each resolves to whether a reply arrived."""

    async def read(self, handle: OpenFile, writer: Writer | None, offset: int, size: int) -> list[Buffer]:
        """Return up to `size` bytes from `offset`, fewer only at the end of the file.

        Raises InputOutput if no datanode delivers them, and Unavailable if the namenode is unreachable.
        """
        window = self._read_ahead(handle, offset, size)
        if _is_past_end(handle.file, writer, offset):  # checked only here: a layout may be newer than the attributes
            return []
        parts: list[Buffer] = []
        position = offset
        while position < offset + size:  # a part ends where the cached layout ends
            part = await self._wait_for_part(handle.file, writer, position, offset + size, window)
            parts += part.data
            if part.is_last:
                break
            position += sum(map(len, part.data))
        return parts

    def begin(self, handle: OpenFile, offset: int, size: int, done: ReadDone) -> bool:
        """Do `FileSystem.begin_read` for a file without pending writes.

        For remote blocks this handles only random reads, because sequential ones need read-ahead.
        """
        file = handle.file
        end = min(offset + size, file.attr.size)
        known = file.layouts.find(offset)
        if known is None or not offset < end <= known[1]:
            return False
        layout = known[0]
        extent = next(layout.find(offset, end), None)
        if extent is None or extent.length < end - offset:
            return False
        if (deferred := layout.deferred(extent.block)) is not None:
            if deferred:
                done(memoryview(deferred)[extent.block_offset : extent.block_offset + extent.length])
            return bool(deferred)
        if self._local.has(extent.block, layout.holders(extent.block)):
            self._begin_local(handle, layout, extent, size, done)
            return True
        if _is_sequential(handle, offset):
            return False
        start, stop = extent.block_offset, extent.block_offset + extent.length
        piece = self._cache.find(extent.block, start)
        if piece is None and start // PAGE == (stop - 1) // PAGE:
            piece = self._cache.start(extent.block, start, stop, layout.holders(extent.block), PAGE)
        if piece is None or piece.start + piece.length < stop:
            return False
        handle.window, handle.next_offset = 0, offset + size
        if piece.data is None:
            piece.when_settled(partial(_finish_cached, piece, start, stop, file, done))
        else:
            _finish_cached(piece, start, stop, file, done)
        return True

    def _begin_local(self, handle: OpenFile, layout: KnownExtents, extent: Extent, size: int, done: ReadDone) -> None:
        """Read from this host's disk. The page cache holds the data and read-ahead, so the block cache is bypassed."""
        window = self._read_ahead(handle, extent.offset, size)
        block, start, end = extent.block, extent.block_offset, extent.block_offset + extent.length
        data = self._local.find(block, start, end)
        if data is not None:
            done(data)
        else:
            self._local.lend(block, start, end, layout.holders(block), partial(_finish_local, extent.length, done))
        if window and size < _LONG and not extent.end + window // 2 <= handle.ahead <= extent.end + window:
            handle.ahead = extent.end + window
            self._prefetch(handle.file, extent.end, min(handle.file.attr.size, handle.ahead))

    async def _wait_for_part(self, file: File, writer: Writer | None, start: int, end: int, window: int) -> _Part:
        """Retry `_read_part` while the holders of a block are down."""
        deadline_s = self._monotonic() + self._timeout_s
        try:
            return await self._read_part(file, writer, start, end, window)
        except NotEnoughDatanodes as error:
            reason = error.message
        log.warning(event("read delayed", inode=file.ino, reason=reason))
        backoff = Backoff(_PAUSE_FIRST_S, _PAUSE_MAX_S)
        try:
            async with asyncio.timeout(max(0.0, deadline_s - self._monotonic())):
                while True:
                    await asyncio.sleep(backoff.next_s())
                    file.layouts.forget()  # the bytes may be in another block by now
                    with suppress(NotEnoughDatanodes):
                        return await self._read_part(file, writer, start, end, window)
        except TimeoutError:
            raise InputOutput(reason) from None

    async def _read_part(self, file: File, writer: Writer | None, start: int, end: int, window: int) -> _Part:
        """Read from `start` up to at most `end`. The result is empty at the end of the file."""
        for attempt in range(_ATTEMPTS):
            layout, known_to = await self._layout_after_commits(file, writer, start)
            if writer is not None and not (writer.fits(layout) and file.layouts.is_kept(layout)):
                # The buffered writes do not fit this layout. After a flush, the layout has everything written before
                # this read began.
                await writer.flush()
                writer = None
                layout, known_to = await self._layout(file, start)
            # No await until everything is collected, so the layout, size and buffered writes are consistent.
            size = writer.size_over(layout.size) if writer is not None else layout.size
            if start >= size:
                return _Part([], is_last=True)
            stop = min(end, known_to, size)
            written = list(writer.find(start, stop)) if writer is not None else []
            wanted = [(gap, list(layout.find(*gap))) for gap in _gaps(written, start, stop)]
            try:
                found = await self._fetch(file, layout, wanted, window)
            except NotFound:
                # The block was overwritten and deleted, so the layout is outdated.
                file.layouts.forget()
                if attempt == _ATTEMPTS - 1:
                    raise InputOutput("a block of this file is on no datanode") from None
                continue
            except InputOutput:
                # The block may have been deleted, with one silent datanode hiding that.
                if attempt or not self._session.connected or not await self._has_moved(file, start, wanted):
                    raise
                continue
            self._prefetch(file, stop, min(file.attr.size, stop + window))
            in_order = sorted([*written, *found], key=lambda part: part[0])
            return _Part([data for _, data in in_order], is_last=stop == size)
        raise AssertionError("unreachable")

    async def _layout_after_commits(self, file: File, writer: Writer | None, start: int) -> tuple[KnownExtents, int]:
        """Like `_layout`, but wait for commits in flight if the layout does not fit this mount's appends.

        That is cheaper than a flush, which may need the datanodes.
        """
        layout, known_to = await self._layout(file, start)
        if writer is not None and writer.is_committing:
            last = writer.last_outcome
            while not last.done() and writer.is_committing and not writer.fits(layout):
                await writer.until_answered()
                layout, known_to = await self._layout(file, start)
        return layout, known_to

    async def _has_moved(self, file: File, start: int, wanted: Sequence[tuple[tuple[int, int], list[Extent]]]) -> bool:
        """Return whether a fresh layout maps these ranges to other extents."""
        file.layouts.forget()
        layout, _ = await self._layout(file, start)
        return any(list(layout.find(*gap)) != extents for gap, extents in wanted)

    def fetch_small(self, file: File) -> None:
        """Start fetching all of a small file."""
        self._prefetch(file, 0, file.attr.size)

    def _read_ahead(self, handle: OpenFile, offset: int, size: int) -> int:
        """Update the handle's read-ahead window for this read, and return it."""
        if _is_sequential(handle, offset):
            handle.window = min(max(handle.window * 2, _WINDOW_FIRST), self._window_max)
            handle.next_offset = max(handle.next_offset, offset + size)
        else:
            handle.window, handle.next_offset = 0, offset + size
        return handle.window

    async def _layout(self, file: File, position: int) -> tuple[KnownExtents, int]:
        """Return the layout that covers `position`, and the offset up to which it is valid."""
        if (known := file.layouts.find(position)) is not None:
            return known
        try:
            async with asyncio.timeout(None) as limit:
                return await self._learn(file, position, limit)
        except TimeoutError:
            raise Unavailable(f"no answer from the namenode for {self._session.timeout_s:g} s") from None

    async def _learn(self, file: File, position: int, limit: asyncio.Timeout) -> tuple[KnownExtents, int]:
        """Request the layout for `_layout`, or wait for another reader's request.

        The first such wait sets `limit`, so that all remaining work shares one call's timeout.
        """
        start, answered, attempts = 0, None, 0
        while (known := file.layouts.find(position)) is None:
            start = max(start, file.layouts.start_for(position))
            if start != answered and (asked := self._asked.get((file.ino, start))) is not None:
                if limit.when() is None:
                    limit.reschedule(asyncio.get_running_loop().time() + self._session.timeout_s)
                if await asyncio.shield(asked):
                    answered = start  # do not wait again: replies about a changing file are not cached
                continue
            layout, span = await self._ask(file, start, file.layouts.limit_for(position))
            if position not in span:
                start = start_after(span, position)
            elif (attempts := attempts + 1) == _ATTEMPTS:
                return layout, span.stop
        return known

    async def _ask(self, file: File, start: int, limit: int) -> tuple[KnownExtents, range]:
        """Request the layout from `start`, and return it with its range. It is cached unless the file has changed."""
        epoch, end = self._leases.epoch, window_of(start) + WINDOW
        request = wire.GetLayout(file.ino, start, end, may_cut=True, limit=limit)
        with self._asking(file.ino, start):
            try:
                answer = await self._session.call(request)
            except SessionLost:  # the request changes nothing, so the new session can repeat it
                answer = await self._session.call(request)
        assert isinstance(answer, wire.Layout)
        file.require_version(answer.version)
        layout, span = self._parts.layout(answer), range(start, answer.cut_at or end)
        file.layouts.is_fragmented = answer.cut_at is not None
        if answer.version > file.attr.version:  # possibly by this mount's own change, whose reply is still in flight
            file.fresh = False  # the next read must not use the old size or cached spans
        if self._leases.has_changed(file.ino, epoch) and (
            answer.version != file.attr.version or self._leases.may_have_changed_elsewhere(file.ino, epoch)
        ):
            return layout, span  # it may lack a local commit that has already left the write buffer
        if start == 0 and answer.size <= span.stop and answer.cut_at is None:
            file.layouts.learn_whole(layout)
        else:
            file.layouts.learn_span(span, layout)
        return layout, span

    @contextmanager
    def _asking(self, ino: InodeId, start: int) -> Iterator[None]:
        """Make other readers wait for this request instead of repeating it."""
        asked: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._asked.setdefault((ino, start), asked)
        has_come = False
        try:
            yield
            has_come = True
        finally:
            if self._asked.get((ino, start)) is asked:
                del self._asked[ino, start]
            asked.set_result(has_come)

    async def _fetch(
        self, file: File, layout: KnownExtents, wanted: Sequence[tuple[tuple[int, int], list[Extent]]], window: int
    ) -> list[tuple[int, Buffer]]:
        """Return the bytes of the wanted ranges with their offsets. Holes are zeros."""
        parts: list[tuple[int, Buffer | tuple[CachedPiece, int, int]]] = []
        for (start, end), extents in wanted:
            position = start
            for extent in extents:
                parts += _zeros(position, extent.offset)
                if (deferred := layout.deferred(extent.block)) is None:
                    parts += self._pieces(layout, extent, window)
                else:
                    parts.append((extent.offset, await self._deferred(file, extent, deferred)))
                position = extent.end
            parts += _zeros(position, end)
        return [(at, part if not isinstance(part, tuple) else await _slice(*part)) for at, part in parts]

    async def _deferred(self, file: File, extent: Extent, data: bytes) -> memoryview:
        """Return an extent of a deferred block from `data`, or from the namenode if that is empty. Raises NotFound."""
        if not data:
            start = extent.block_offset
            answer = await self._session.call(wire.ReadDeferred(extent.block, file.ino, start, start + extent.length))
            assert isinstance(answer, wire.Value)
            data = answer.value
        return memoryview(data)[extent.block_offset : extent.block_offset + extent.length]

    def _pieces(
        self, layout: KnownExtents, extent: Extent, window: int
    ) -> Iterator[tuple[int, tuple[CachedPiece, int, int]]]:
        """Yield the cache pieces that make up an extent, and start fetching the missing ones."""
        position, end = extent.block_offset, extent.block_offset + extent.length
        while position < end:
            piece = self._cache.find(extent.block, position)
            if piece is None:
                upto = min(max(end, position + window), position + _FETCH)
                grain = UNIT if window or upto - position >= UNIT else PAGE
                piece = self._cache.start(extent.block, position, upto, layout.holders(extent.block), grain)
            upto = min(end, piece.start + piece.length)
            yield extent.offset + position - extent.block_offset, (piece, position, upto)
            position = upto

    def _prefetch(self, file: File, start: int, end: int) -> None:
        """Start fetching a range in full-size requests, as far as its layout is cached."""
        if end < file.attr.size:
            end = end // _FETCH * _FETCH
        known = file.layouts.find(start) if start < end else None
        if known is not None:
            layout, known_to = known
            self._begin_fetching(layout, start, min(end, known_to))

    def expect(self, answer: wire.Attributes) -> None:
        """Start fetching all of a file that is not open."""
        self._begin_fetching(self._parts.layout(answer), 0, answer.attr.size)

    def _begin_fetching(self, layout: KnownExtents, start: int, end: int) -> None:
        for extent in layout.find(start, end):
            if layout.deferred(extent.block) is not None:
                continue
            position, block_end = extent.block_offset, extent.block_offset + extent.length
            if self._local.has(extent.block, layout.holders(extent.block)):
                self._local.will_need(extent.block, position, block_end, layout.holders(extent.block))
                continue
            while position < block_end:
                piece = self._cache.find(extent.block, position)
                if piece is None:
                    upto = min(block_end, position + _FETCH)
                    piece = self._cache.start(extent.block, position, upto, layout.holders(extent.block), UNIT)
                position = piece.start + piece.length


def _is_past_end(file: File, writer: Writer | None, position: int) -> bool:
    """Return whether the attributes alone show that the position is past the end."""
    if writer is None:
        return position >= file.attr.size
    return position >= writer.size and not writer.appends_elsewhere(file.attr.size)


def _is_sequential(handle: OpenFile, offset: int) -> bool:
    near = _NEAR if handle.window else _NEAR_FIRST
    return -near <= offset - handle.next_offset <= near


def _finish_cached(piece: CachedPiece, start: int, end: int, file: File, done: ReadDone) -> None:
    """Pass a settled piece's bytes or error to `done`, or None to fall back to `read`."""
    found: Buffer | DfsError | None = None
    if piece.error is None:
        try:
            found = piece.part(start, end)
        except InputOutput as short:
            found = short
    elif isinstance(piece.error, DfsError) and not isinstance(piece.error, NotFound | InputOutput | NotEnoughDatanodes):
        found = piece.error
    else:
        file.layouts.forget()  # the block may have been overwritten or moved: see `_read_part`
    done(found)


def _finish_local(length: int, done: ReadDone, data: Buffer | None) -> None:
    """Pass a local read's bytes to `done`, or None if they are incomplete."""
    done(data if data is not None and len(data) == length else None)


async def _slice(piece: CachedPiece, start: int, end: int) -> memoryview:
    """Return the block's bytes [start, end) once they arrive. Raises the error of the fetch."""
    if piece.data is None:
        await piece.arrival()
        if (error := piece.error) is not None:
            raise error if not isinstance(error, DfsError) else error.again()
    return piece.part(start, end)


def _zeros(start: int, end: int) -> Iterator[tuple[int, Buffer]]:
    while start < end:
        length = min(end - start, len(_ZEROS))
        yield start, _ZEROS[:length]
        start += length


def _gaps(written: Sequence[tuple[int, Buffer]], start: int, end: int) -> Iterator[tuple[int, int]]:
    for offset, data in written:
        if start < offset:
            yield start, offset
        start = offset + len(data)
    if start < end:
        yield start, end
