"""Where a file's bytes lie, as the namenode tells it, remembered for as long as it cannot change.

A version of a file never changes its content, but the namenode may move its bytes to other blocks; then the
old ones disappear, and whoever misses one asks anew with `refetch`.
"""

from __future__ import annotations

import asyncio
import bisect
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from itertools import accumulate, islice, takewhile
from typing import Final

import msgspec

from dfslib.datanode.namenode_client import NamenodeClient
from dfslib.errors import InputOutput
from dfslib.model import BLOCK_SIZE, SHORT_EXTENT_BYTES, TAIL_BYTES, BlockId, InodeId
from dfslib.wire.messages import LayoutBody

_EXTENTS_MAX: Final = 500_000
"""Extents remembered, about 100 MB: a hundred thousand small files, or 30 TiB in whole blocks."""

_SHORT_MAX: Final = 1000
"""Pieces that are read before the first byte is sent: each may take a request."""

_LISTED: Final = 1024
"""Pieces that are made in a turn of the event loop, which others wait for: below 1 ms."""


class BodyPiece(msgspec.Struct, frozen=True, gc=False):
    """The bytes [start, end) of a block. Where there is no block: `text`, or without it `end - start` zeros."""

    block: BlockId | None
    start: int
    end: int
    text: bytes = b""

    def __len__(self) -> int:
        return self.end - self.start


async def listed(pieces: Iterator[BodyPiece]) -> list[BodyPiece]:
    """All of them, with turns of the event loop where they are many."""
    found: list[BodyPiece] = []
    while True:
        some = list(islice(pieces, _LISTED))
        found += some
        if len(some) < _LISTED:
            return found
        await asyncio.sleep(0)


def short_at_end(pieces: Sequence[BodyPiece]) -> int:
    """How many of the last ones are to be read first by who takes long: the namenode merges them as their file grows,
    and where they lie then is told of the next version only."""
    lengths = takewhile(lambda length: length < SHORT_EXTENT_BYTES, map(len, reversed(pieces[-_SHORT_MAX:])))
    return sum(1 for _ in takewhile(lambda total: total <= TAIL_BYTES, accumulate(lengths)))


class VersionLayout:
    """One version of one file."""

    def __init__(self, body: LayoutBody) -> None:
        """Raises InputOutput where the extents cannot be right; serving them could serve wrong bytes."""
        self.body: Final = body
        self._ends: Final = [extent.end for extent in body.extents]
        end = 0
        for extent in body.extents:
            if extent.offset < end or extent.length <= 0 or not 0 <= extent.block_offset <= BLOCK_SIZE - extent.length:
                raise InputOutput(f"the namenode's layout of inode {body.ino} makes no sense at {extent}")
            end = extent.end

    def pieces(self, start: int, end: int) -> Iterator[BodyPiece]:
        """What makes up the bytes [start, end), in order; gaps and all past the last extent are zeros.

        They may be millions: who takes them all lets the event loop turn meanwhile.
        """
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
    """A bounded cache, least recently used out first. Used from the event loop alone."""

    def __init__(self, namenode: NamenodeClient, extents_max: int = _EXTENTS_MAX) -> None:
        self._namenode = namenode
        self._kept: OrderedDict[tuple[int, int], VersionLayout] = OrderedDict()
        self._extents_max = extents_max
        self._extents = 0
        self._fetching: dict[tuple[int, int], asyncio.Future[bool]] = {}
        """Layouts that are on their way: whether who asked has stayed until the answer or the error."""

    async def get(self, ino: InodeId, version: int, path: bytes = b"", mtime_ns: int | None = None) -> VersionLayout:
        """The layout of this version, or of the current one where the file has been replaced since. One that is
        remembered with another time than `mtime_ns` is asked for anew.

        Raises Unavailable where the namenode does not answer. With the `path` by which the file was found: Stale where
        it is gone, or its current version is not what that has. Without: NotFound where it is gone.
        """
        key = (ino, version)
        # A long one that many fetch at once comes in time for none of them.
        while key not in self._kept and key in self._fetching:
            if await asyncio.shield(self._fetching[key]):
                break
        layout = self._kept.get(key)
        if layout is not None and mtime_ns in (None, layout.body.mtime_ns):
            self._kept.move_to_end(key)
            return layout
        return await self._fetch(ino, version, path)

    async def refetch(self, ino: InodeId, version: int, path: bytes = b"") -> VersionLayout:
        """As `get`, without believing what is remembered."""
        self._drop((ino, version))
        return await self._fetch(ino, version, path)

    async def _fetch(self, ino: InodeId, version: int, path: bytes) -> VersionLayout:
        key = (ino, version)
        ended = self._fetching[key] = asyncio.get_running_loop().create_future()
        has_stayed = True
        try:
            layout = VersionLayout(await self._namenode.layout(ino, version, path))
            if layout.body.version == version:
                self._keep(key, layout)
            return layout
        except asyncio.CancelledError:
            has_stayed = False
            raise
        finally:
            ended.set_result(has_stayed)
            if self._fetching.get(key) is ended:
                del self._fetching[key]

    def _keep(self, key: tuple[int, int], layout: VersionLayout) -> None:
        self._drop(key)
        self._kept[key] = layout
        self._extents += _weight(layout)
        while self._extents > self._extents_max and len(self._kept) > 1:
            self._drop(next(iter(self._kept)))

    def _drop(self, key: tuple[int, int]) -> None:
        layout = self._kept.pop(key, None)
        if layout is not None:
            self._extents -= _weight(layout)


def _weight(layout: VersionLayout) -> int:
    """In extents; an entry without any costs memory too."""
    return len(layout.body.extents) + 4
