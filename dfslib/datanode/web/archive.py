"""Stream a tar archive while building it.

Small files are read in batches, because a thread hand-off costs more than reading one of them.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from aiohttp import web

from dfslib.datanode.layouts import BodyPiece, VersionLayout, collect, count_short_tail
from dfslib.datanode.services import Services
from dfslib.datanode.web.reads import read_together
from dfslib.datanode.web.sending import SMALL_BYTES, Sender
from dfslib.errors import InputOutput, NotEnoughDatanodes, NotFound
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.transfer.whole_files import in_thread
from dfslib.wire import tar
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.sending")

_STEP: Final = 1 << 20
"""Bytes read and written at a time."""
_PADDING: Final = bytes(tar.BLOCK)


@dataclass(frozen=True)
class Member:
    """An archive member: a tar header, followed by the bytes [start, end) of the file if `layout` is set."""

    header: bytes
    layout: VersionLayout | None = None
    start: int = 0
    end: int = 0


class Archive:
    def __init__(self, services: Services, response: web.StreamResponse, query: str) -> None:
        """Start a tar archive on `response`. `query` is the query string, which names the client for accounting."""
        self._meter = services.downloads.meter(query)
        self._services = services
        self._response = response
        self._waiting: list[Member] = []
        self._waiting_bytes = 0
        self._is_within_member = False

    async def add(self, member: Member) -> None:
        """Queue a member. Raises the errors of `Sender.read`, possibly for a member that was added earlier."""
        self._waiting.append(member)
        self._waiting_bytes += len(member.header) + member.end - member.start
        if self._waiting_bytes >= _STEP:
            await self._send_waiting()

    async def end(self) -> None:
        await self._send_waiting()
        await self._send([tar.END])
        await self._response.write_eof()

    async def abort(self, request: web.Request, reason: Exception) -> None:
        """Abort the response inside a member, because tar would take a stop between members for a normal end."""
        if not isinstance(reason, ConnectionError):
            log.warning(event("archive download aborted", path=request.path, reason=repr(reason)))
            self._services.metrics.aborted_answers.inc()
        if not self._is_within_member:
            with suppress(ConnectionError):  # the client is gone
                await self._response.write(tar.UNFINISHED)
        if request.transport is not None:
            request.transport.close()

    async def _send_waiting(self) -> None:
        members, self._waiting, self._waiting_bytes = self._waiting, [], 0
        ranges = [_short_range(member) for member in members]
        wanted = [one for one in ranges if one is not None]
        found = iter(await self._read(wanted) if wanted else [])
        parts: list[bytes] = []
        for member, short in zip(members, ranges, strict=True):
            parts.append(member.header)
            data = next(found) if short is not None else None
            if data is not None:
                parts.append(data)
            elif member.layout is not None:
                left = member.end - member.start
                async for data in self._with_end_first(member.layout, member.start, member.end):
                    parts.append(data)
                    left -= len(data)
                    if len(data) == _STEP:
                        await self._send(parts, is_within_member=left > 0)
                        parts = []
            parts.append(_PADDING[: (member.start - member.end) % tar.BLOCK])
        await self._send(parts)

    async def _read(self, wanted: list[BlockRange]) -> list[bytes | None]:
        return await in_thread(self._services.pool, partial(read_together, self._services.store, wanted))

    async def _with_end_first(self, layout: VersionLayout, start: int, end: int) -> AsyncIterator[bytes]:
        """Yield a large file's bytes in order, but fetch its short trailing pieces first, which may soon move."""
        pieces = await collect(layout.pieces(start, end)) if end - start > _STEP else []
        middle = end - sum(map(len, pieces[len(pieces) - count_short_tail(pieces) :]))
        last = [data async for data in self._contents(layout, middle, end)]
        async for data in self._contents(layout, start, middle):
            yield data
        for data in last:
            yield data

    async def _contents(self, layout: VersionLayout, at: int, end: int) -> AsyncIterator[bytes]:
        """Yield the bytes [at, end) in chunks, from this datanode or from peers."""
        ino = InodeId(layout.body.ino)
        unlisted = partial(self._services.layouts.unlisted, layout)
        sender = Sender(self._services, from_peers=True, what=f"archived file of inode {ino}", unlisted=unlisted)
        while at < end:
            try:
                data = await sender.read(layout.pieces(at, min(end, at + _STEP)))
            except (NotFound, InputOutput, NotEnoughDatanodes):
                again = await self._services.layouts.refetch(ino, layout.body.version, span=range(at, end))
                if again.body.version != layout.body.version or again.body == layout.body:
                    raise
                layout = again  # the same bytes, moved to other blocks
                continue
            yield data
            at += len(data)

    async def _send(self, parts: list[bytes], *, is_within_member: bool = False) -> None:
        data = b"".join(parts)
        self._is_within_member = is_within_member
        self._services.metrics.sent_bytes.inc(len(data))
        self._meter(len(data))
        await self._response.write(data)


def _short_range(member: Member) -> BlockRange | None:
    """Return the block range of a small member that lies in one extent, or None for any other member."""
    if member.layout is None or not 0 < member.end - member.start <= SMALL_BYTES:
        return None
    match list(islice(member.layout.pieces(member.start, member.end), 2)):
        case [BodyPiece(block=int(block), start=start, end=end)]:
            return BlockRange(block, start, end)
    return None
