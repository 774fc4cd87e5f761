"""Reading of open files: from what was written here, from the cache of blocks, and ahead of those who read in order."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InputOutput, NotEnoughDatanodes, NotFound, SessionLost, Unavailable
from dfslib.model import Extent, InodeId
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.layout import WINDOW, KnownExtents, start_behind, window_of
from dfslib.vfs.data.block_cache import PAGE, UNIT, BlockCache, CachedPiece
from dfslib.vfs.data.local import LocalReader
from dfslib.vfs.data.parts import Parts
from dfslib.vfs.data.writer import Writer
from dfslib.vfs.filesystem import Buffer, ReadDone
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.reader")

_NEAR: Final = 1 << 20
"""The kernel reads ahead itself, several requests at a time and in any order: this far off is still in order."""
_NEAR_FIRST: Final = 128 << 10
"""As long as a reader is not in order, it takes more to be: reads all over a file come near one another at times."""
_WINDOW_FIRST: Final = 512 << 10
_WINDOW_MOST: Final = 16 << 20
_FETCH: Final = 2 << 20
"""Bytes of one request to a datanode for those who read in order."""
_LONG: Final = 512 << 10
"""The kernel that asks for so much at a time asks for more meanwhile, and the disk need not be told what comes next."""
_ATTEMPTS: Final = 5
_PAUSE_FIRST_S: Final = 0.2
_PAUSE_MOST_S: Final = 2.0
"""While the holders of a block are away, each attempt has every other datanode ask the namenode."""
_ZEROS: Final = memoryview(bytes(1 << 20))


class _Part(NamedTuple):
    """Bytes of one content. `is_last`: they reach its end, and what lies behind them by now is of another."""

    data: list[Buffer]
    is_last: bool


class Reader:
    def __init__(
        self, session: SessionClient, parts: Parts, invalidations: Invalidations, cache: BlockCache, local: LocalReader,
        limit_bytes: int, timeout_s: float, monotonic: Callable[[], float],
    ) -> None:  # fmt: skip
        """`timeout_s`: how long a read waits for the holders of a block. `monotonic`: seconds."""
        self._session = session
        self._parts = parts
        self._invalidations = invalidations
        self._cache = cache
        self._local = local
        self._window_most = min(_WINDOW_MOST, limit_bytes // 4)
        self._timeout_s = timeout_s
        self._monotonic = monotonic
        self._asked: dict[tuple[InodeId, int], asyncio.Future[bool]] = {}
        """Layouts that are on their way, by where they start: whether the answer has come."""

    async def read(self, handle: OpenFile, writer: Writer | None, offset: int, size: int) -> list[Buffer]:
        """Up to `size` bytes from `offset`, fewer only at the end of the file.

        Raises InputOutput where no datanode gives them, Unavailable without a namenode.
        """
        window = self._read_ahead(handle, offset, size)
        if _is_behind_end(handle.file, writer, offset):  # only here: a part may tell of more than the attributes do
            return []
        parts: list[Buffer] = []
        position = offset
        while position < offset + size:  # a part ends where the layout that is known here does
            part = await self._wait_for_part(handle.file, writer, position, offset + size, window)
            parts += part.data
            if part.is_last:
                break
            position += sum(map(len, part.data))
        return parts

    def begin(self, handle: OpenFile, offset: int, size: int, done: ReadDone) -> bool:
        """As `FileSystem.begin_read`, of a file of which nothing is still to be written. Of blocks that come over the
        network only for reads all over a file: for those in order there is reading ahead to be done."""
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
            self._begin_here(handle, layout, extent, size, done)
            return True
        if _is_in_order(handle, offset):
            return False
        start, stop = extent.block_offset, extent.block_offset + extent.length
        piece = self._cache.find(extent.block, start)
        if piece is None and start // PAGE == (stop - 1) // PAGE:
            piece = self._cache.start(extent.block, start, stop, layout.holders(extent.block), PAGE)
        if piece is None or piece.start + piece.length < stop:
            return False
        handle.window, handle.next_offset = 0, offset + size
        if piece.data is None:
            piece.when_settled(partial(_tell, piece, start, stop, file, done))
        else:
            _tell(piece, start, stop, file, done)
        return True

    def _begin_here(self, handle: OpenFile, layout: KnownExtents, extent: Extent, size: int, done: ReadDone) -> None:
        """From this host's disk. The kernel keeps what was read and what lies ahead, and nothing is kept here."""
        window = self._read_ahead(handle, extent.offset, size)
        block, start, end = extent.block, extent.block_offset, extent.block_offset + extent.length
        data = self._local.find(block, start, end)
        if data is not None:
            done(data)
        else:
            self._local.lend(block, start, end, layout.holders(block), partial(_tell_whole, extent.length, done))
        if window and size < _LONG and not extent.end + window // 2 <= handle.ahead <= extent.end + window:
            handle.ahead = extent.end + window
            self._prefetch(handle.file, extent.end, min(handle.file.attr.size, handle.ahead))

    async def _wait_for_part(self, file: File, writer: Writer | None, start: int, end: int, window: int) -> _Part:
        """`_read_part`, again and again while the holders of a block are away."""
        deadline_s, pause_s = self._monotonic() + self._timeout_s, _PAUSE_FIRST_S
        try:
            return await self._read_part(file, writer, start, end, window)
        except NotEnoughDatanodes as error:
            reason = error.message
        log.warning(event("read delayed", inode=file.ino, reason=reason))
        try:
            async with asyncio.timeout(max(0.0, deadline_s - self._monotonic())):
                while True:
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, _PAUSE_MOST_S)
                    file.layouts.forget()  # the bytes may lie in another block by now
                    with suppress(NotEnoughDatanodes):
                        return await self._read_part(file, writer, start, end, window)
        except TimeoutError:
            raise InputOutput(reason) from None

    async def _read_part(self, file: File, writer: Writer | None, start: int, end: int, window: int) -> _Part:
        """Bytes from `start` on, at most up to `end`; none at the end of the file."""
        for attempt in range(_ATTEMPTS):
            layout, known_to = await self._layout_behind_commits(file, writer, start)
            if writer is not None and not (writer.fits(layout) and file.layouts.is_kept(layout)):
                # The overlay does not fit this layout. One from behind a flush has all that was written before this
                # read began, and needs no overlay.
                await writer.flush()
                writer = None
                layout, known_to = await self._layout(file, start)
            # Nothing awaits from here until all is collected: layout, size and overlay are of one moment.
            size = writer.size_over(layout.size) if writer is not None else layout.size
            if start >= size:
                return _Part([], is_last=True)
            stop = min(end, known_to, size)
            written = list(writer.find(start, stop)) if writer is not None else []
            wanted = [(gap, list(layout.find(*gap))) for gap in _gaps(written, start, stop)]
            try:
                found = await self._fetch(file, layout, wanted, window)
            except NotFound:
                # The block went, because somebody has written over it: the layout is an old one.
                file.layouts.forget()
                if attempt == _ATTEMPTS - 1:
                    raise InputOutput("a block of this file is on no datanode") from None
                continue
            except InputOutput:
                # A datanode that does not answer may have been the only one not to say that the block went.
                if attempt or not self._session.connected or not await self._has_moved(file, start, wanted):
                    raise
                continue
            self._prefetch(file, stop, min(file.attr.size, stop + window))
            in_order = sorted([*written, *found], key=lambda part: part[0])
            return _Part([data for _, data in in_order], is_last=stop == size)
        raise AssertionError("unreachable")

    async def _layout_behind_commits(self, file: File, writer: Writer | None, start: int) -> tuple[KnownExtents, int]:
        """As `_layout`. Where it does not fit what was appended here, commits under way may be the reason. This
        waits for those, which need no datanode, while a flush may."""
        layout, known_to = await self._layout(file, start)
        if writer is not None and writer.is_committing:
            last = writer.last_outcome
            while not last.done() and writer.is_committing and not writer.fits(layout):
                await writer.until_answered()
                layout, known_to = await self._layout(file, start)
        return layout, known_to

    async def _has_moved(self, file: File, start: int, wanted: Sequence[tuple[tuple[int, int], list[Extent]]]) -> bool:
        """Whether these bytes lie elsewhere by now."""
        file.layouts.forget()
        layout, _ = await self._layout(file, start)
        return any(list(layout.find(*gap)) != extents for gap, extents in wanted)

    def fetch_small(self, file: File) -> None:
        """Have all of a small file on its way."""
        self._prefetch(file, 0, file.attr.size)

    def _read_ahead(self, handle: OpenFile, offset: int, size: int) -> int:
        """How much to fetch beyond what is asked for."""
        if _is_in_order(handle, offset):
            handle.window = min(max(handle.window * 2, _WINDOW_FIRST), self._window_most)
            handle.next_offset = max(handle.next_offset, offset + size)
        else:
            handle.window, handle.next_offset = 0, offset + size
        return handle.window

    async def _layout(self, file: File, position: int) -> tuple[KnownExtents, int]:
        """The layout that knows the byte at `position`, and up to where."""
        if (known := file.layouts.find(position)) is not None:
            return known
        try:
            async with asyncio.timeout(None) as limit:
                return await self._learn(file, position, limit)
        except TimeoutError:
            raise Unavailable(f"no answer from the namenode for {self._session.timeout_s:g} s") from None

    async def _learn(self, file: File, position: int, limit: asyncio.Timeout) -> tuple[KnownExtents, int]:
        """As `_layout`. `limit` is set once it waits for another reader: it has the time of one call for all then."""
        start, answered, attempts = 0, None, 0
        while (known := file.layouts.find(position)) is None:
            start = max(start, file.layouts.start_for(position))
            if start != answered and (asked := self._asked.get((file.ino, start))) is not None:
                if limit.when() is None:
                    limit.reschedule(asyncio.get_running_loop().time() + self._session.timeout_s)
                if await asyncio.shield(asked):
                    answered = start  # it waits no more: the answers about a file that keeps changing are not kept
                continue
            layout, told = await self._ask(file, start)
            if position not in told:
                start = start_behind(told, position)
            elif (attempts := attempts + 1) == _ATTEMPTS:
                return layout, told.stop
        return known

    async def _ask(self, file: File, start: int) -> tuple[KnownExtents, range]:
        """The layout from `start` on, and of which bytes it is. It is kept unless the file has changed meanwhile."""
        mark, end = self._invalidations.now(), window_of(start) + WINDOW
        request = wire.GetLayout(file.ino, start, end, may_cut=True)
        with self._asking(file.ino, start):
            try:
                answer = await self._session.call(request)
            except SessionLost:  # the request changes nothing, so the new session can repeat it
                answer = await self._session.call(request)
        assert isinstance(answer, wire.Layout)
        layout, told = self._parts.layout(answer), range(start, answer.cut_at or end)
        if answer.version > file.attr.version:  # perhaps by this mount's own change, of which only its answer tells
            file.fresh = False  # the next read is not to go by the size from before, or by spans that are kept
        if self._invalidations.has_changed(file.ino, mark):
            return layout, told  # it may lack what was committed here, and is not in the overlay any more
        if start == 0 and answer.size <= told.stop:
            file.layouts.learn_whole(layout)
        else:
            file.layouts.learn_span(told, layout)
        return layout, told

    @contextmanager
    def _asking(self, ino: InodeId, start: int) -> Iterator[None]:
        """Others who want the same wait meanwhile: a long layout takes the namenode a second for each who asks."""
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
        """The bytes of the gaps, holes as zeros; by offset."""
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
        """The extent's bytes of a block that is `data`, or that the namenode has. Raises NotFound where it has not."""
        if not data:
            start = extent.block_offset
            answer = await self._session.call(wire.ReadDeferred(extent.block, file.ino, start, start + extent.length))
            assert isinstance(answer, wire.Value)
            data = answer.value
        return memoryview(data)[extent.block_offset : extent.block_offset + extent.length]

    def _pieces(
        self, layout: KnownExtents, extent: Extent, window: int
    ) -> Iterator[tuple[int, tuple[CachedPiece, int, int]]]:
        """The pieces of blocks that make up an extent, asked for where they are not here."""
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
        """Have what follows on its way, as far as it is known where it lies; in requests of full length."""
        if end < file.attr.size:
            end = end // _FETCH * _FETCH
        known = file.layouts.find(start) if start < end else None
        if known is not None:
            layout, known_to = known
            self._begin_fetching(layout, start, min(end, known_to))

    def expect(self, layout: KnownExtents) -> None:
        """Have all of a file on its way that is not open."""
        self._begin_fetching(layout, 0, layout.size)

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


def _is_behind_end(file: File, writer: Writer | None, position: int) -> bool:
    """Whether the attributes tell that, so that no layout is needed."""
    if writer is None:
        return position >= file.attr.size
    return position >= writer.size and not writer.appends_elsewhere(file.attr.size)


def _is_in_order(handle: OpenFile, offset: int) -> bool:
    near = _NEAR if handle.window else _NEAR_FIRST
    return -near <= offset - handle.next_offset <= near


def _tell(piece: CachedPiece, start: int, end: int, file: File, done: ReadDone) -> None:
    """The piece is settled."""
    found: Buffer | DfsError | None = None
    if piece.error is None:
        try:
            found = piece.part(start, end)
        except InputOutput as short:
            found = short
    elif isinstance(piece.error, DfsError) and not isinstance(piece.error, NotFound | InputOutput | NotEnoughDatanodes):
        found = piece.error
    else:
        file.layouts.forget()  # the block may have gone, since it was written over or has moved: see `_read_part`
    done(found)


def _tell_whole(length: int, done: ReadDone, data: Buffer | None) -> None:
    """What was read from this host's disk; None, for others to be asked, where that is not all."""
    done(data if data is not None and len(data) == length else None)


async def _slice(piece: CachedPiece, start: int, end: int) -> memoryview:
    """Bytes [start, end) of the block. Raises what fetching them raised."""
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
