"""File layouts, which map byte ranges to blocks, and a cache of those fetched from the namenode.

The content of a file version is immutable, but the namenode may move it to other blocks and delete the old ones. A
reader that misses a block gets the new layout with `refetch`. A layout with very many extents arrives in parts, and
a download can get the later ones only while the file is unchanged.
"""

from __future__ import annotations

import asyncio
import bisect
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import accumulate, islice, takewhile
from typing import Final

import msgspec

from dfslib.errors import InputOutput
from dfslib.model import BLOCK_SIZE, SHORT_EXTENT_BYTES, TAIL_BYTES, Attr, BlockId, FileType, InodeId, format_etag
from dfslib.peer.enrolment.namenode_client import NamenodeClient
from dfslib.wire.inline_layouts import decode_inline
from dfslib.wire.messages import LayoutBody

_EXTENTS_MAX: Final = 500_000
"""Cache size in extents, about 100 MB: 100,000 small files, or 30 TiB in full blocks."""

_SHORT_MAX: Final = 1000
"""Maximum number of short trailing pieces read before the first byte is sent. Each may cost a request."""

_PIECES_PER_ITERATION: Final = 1024
"""Pieces generated per event loop iteration, which keeps an iteration below 1 ms."""


class BodyPiece(msgspec.Struct, frozen=True, gc=False):
    """One piece of an HTTP response body: the byte range [start, end) of a block, literal bytes, or zeros.

    If `block` is None, the piece is `text`, or `end - start` zeros if `text` is empty. If `is_unlisted`, it
    is instead the range [start, end) of a file, for which the layout must still be fetched.
    """

    block: BlockId | None
    start: int
    end: int
    text: bytes = b""
    is_unlisted: bool = False

    def __len__(self) -> int:
        return self.end - self.start


async def collect(pieces: Iterator[BodyPiece]) -> list[BodyPiece]:
    """Collect the pieces into a list, yielding to the event loop periodically."""
    found: list[BodyPiece] = []
    while True:
        some = list(islice(pieces, _PIECES_PER_ITERATION))
        found += some
        if len(some) < _PIECES_PER_ITERATION:
            return found
        await asyncio.sleep(0)


def count_short_tail(pieces: Sequence[BodyPiece]) -> int:
    """Return how many short pieces at the end of a download should be read in advance.

    As a file grows, the namenode merges its short trailing extents into new blocks, which only the next version's
    layout lists. A slow download could otherwise find the old blocks deleted.
    """
    lengths = takewhile(lambda length: length < SHORT_EXTENT_BYTES, map(len, reversed(pieces[-_SHORT_MAX:])))
    return sum(1 for _ in takewhile(lambda total: total <= TAIL_BYTES, accumulate(lengths)))


def etag_of(body: LayoutBody) -> str:
    """Return the entity tag of the file version that a layout describes."""
    return format_etag(Attr(ino=InodeId(body.ino), type=FileType.FILE, mode=0, version=body.version))


class VersionLayout:
    """The layout of one version of a file."""

    def __init__(self, body: LayoutBody) -> None:
        """Validate and wrap a file's layout. Raises InputOutput for invalid extents, which could serve wrong data."""
        self.body: Final = body
        self._ends: Final = [extent.end for extent in body.extents]
        end = 0
        for extent in body.extents:
            if extent.offset < end or extent.length <= 0 or not 0 <= extent.block_offset <= BLOCK_SIZE - extent.length:
                raise InputOutput(f"the namenode's layout of inode {body.ino} has an invalid extent: {extent}")
            end = extent.end

    @cached_property
    def blocks(self) -> frozenset[BlockId]:
        return frozenset(extent.block for extent in self.body.extents)

    def pieces(self, start: int, end: int) -> Iterator[BodyPiece]:
        """Yield the pieces of the byte range [start, end) in order. Holes and bytes past the last extent are zeros.

        Ranges that the layout does not cover are yielded as unlisted. There may be many pieces, so a caller that
        consumes all of them must yield to the event loop.
        """
        first = min(max(start, self.body.start), end)
        stop = end if self.body.end is None else max(first, min(end, self.body.end))
        if start < first:
            yield BodyPiece(None, start, first, is_unlisted=True)
        if first < stop:
            yield from self._listed(first, stop)
        if stop < end:
            yield BodyPiece(None, stop, end, is_unlisted=True)

    def _listed(self, start: int, end: int) -> Iterator[BodyPiece]:
        position = start
        for index in range(bisect.bisect_right(self._ends, start), len(self._ends)):
            extent = self.body.extents[index]
            if extent.offset >= end:
                break
            if extent.offset > position:
                yield BodyPiece(None, 0, extent.offset - position)
                position = extent.offset
            stop = min(end, extent.end)
            shift = extent.block_offset - extent.offset
            yield BodyPiece(extent.block, position + shift, stop + shift)
            position = stop
        if position < end:
            yield BodyPiece(None, 0, end - position)


class Layouts:
    """A bounded LRU cache of layouts. Event loop only."""

    def __init__(self, namenode: NamenodeClient, extents_max: int = _EXTENTS_MAX) -> None:
        self._namenode = namenode
        self._cache: OrderedDict[tuple[int, int], VersionLayout] = OrderedDict()
        self._extents_max = extents_max
        self._extents = 0
        self._fetching: dict[tuple[int, int], asyncio.Future[bool]] = {}
        """Fetches in progress. Each future is True if the fetch returned or failed, and False if it was cancelled."""

    async def get(
        self, ino: InodeId, version: int, path: bytes = b"", mtime_ns: int | None = None, span: range | None = None
    ) -> VersionLayout:
        """Return a file's layout (its map from byte ranges to blocks), from the cache or from the namenode.

        The layout is that of `version`, or of the current version if the file has changed since. `span` is the byte
        range that the caller expects to need, if that is not the whole file.

        A cached layout whose mtime differs from `mtime_ns` is fetched again. Raises Unavailable if the namenode does
        not respond. With the `path` that led to the file, raises Stale if the file is gone, or has changed and is no
        longer at that path. Without a path, raises NotFound if it is gone.
        """
        key = (ino, version)
        # Share one fetch: concurrent fetches of a large layout would all time out.
        while key not in self._cache and key in self._fetching:
            if await asyncio.shield(self._fetching[key]):
                break
        layout = self._cache.get(key)
        if layout is not None and mtime_ns in (None, layout.body.mtime_ns):
            self._cache.move_to_end(key)
            return layout
        return await self._fetch(ino, version, path, span)

    def from_url(self, ino: InodeId, version: int, encoded: str, now_s: float) -> VersionLayout | None:
        """Return the inline layout of a verified URL, or None if it has none or that is too old.

        The layout is cached like a fetched one, so that the client's later range requests get the same version.
        """
        if not encoded or not (inline := decode_inline(encoded)).is_fresh(now_s):
            return None
        layout = VersionLayout(LayoutBody(ino, version, inline.size, inline.mtime_ns, inline.extents))
        self._keep((ino, version), layout)
        return layout

    async def refetch(self, ino: InodeId, version: int, path: bytes = b"", span: range | None = None) -> VersionLayout:
        """Discard a file's cached layout, and fetch it from the namenode again."""
        self._drop((ino, version))
        return await self._fetch(ino, version, path, span)

    async def unlisted(self, layout: VersionLayout, start: int, end: int) -> Iterator[BodyPiece]:
        """Return the pieces of a range that `layout` does not cover. Only the last of them may be unlisted again.

        Raises InputOutput if the file has changed, and the errors of `get`.
        """
        ino, version = InodeId(layout.body.ino), layout.body.version
        part = VersionLayout(await self._namenode.layout(ino, version, b"", range(start, end)))
        if part.body.version != version:
            raise InputOutput("the file has changed during the download: download it again")
        if part.body.start > start or (part.body.end is not None and part.body.end <= start):
            raise InputOutput(f"the namenode's layout of inode {ino} does not cover the requested offset {start}")
        return part.pieces(start, end)

    async def _fetch(self, ino: InodeId, version: int, path: bytes, span: range | None) -> VersionLayout:
        key = (ino, version)
        ended = self._fetching[key] = asyncio.get_running_loop().create_future()
        completed = True
        try:
            layout = VersionLayout(await self._namenode.layout(ino, version, path, span))
            is_whole = layout.body.start == 0 and layout.body.end is None
            if layout.body.version == version and (is_whole or span is None):
                self._keep(key, layout)
            return layout
        except asyncio.CancelledError:
            completed = False
            raise
        finally:
            ended.set_result(completed)
            if self._fetching.get(key) is ended:
                del self._fetching[key]

    def _keep(self, key: tuple[int, int], layout: VersionLayout) -> None:
        self._drop(key)
        self._cache[key] = layout
        self._extents += _weight(layout)
        while self._extents > self._extents_max and len(self._cache) > 1:
            self._drop(next(iter(self._cache)))

    def _drop(self, key: tuple[int, int]) -> None:
        layout = self._cache.pop(key, None)
        if layout is not None:
            self._extents -= _weight(layout)


def _weight(layout: VersionLayout) -> int:
    """Return a layout's cache cost in extents, including the overhead of the entry."""
    return len(layout.body.extents) + 4
