"""Batched reads of small ranges of local blocks."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from aiohttp import web

from dfslib.datanode.services import SERVICES
from dfslib.datanode.store.block_store import BlockStore
from dfslib.errors import InputOutput, InvalidArgument, NotFound
from dfslib.model import format_block
from dfslib.transfer.block_file import BadBlock
from dfslib.transfer.open_block import CHECK_BYTES
from dfslib.wire.paths import parse_query
from dfslib.wire.reads import READS, BlockRange, encode_answer, parse_reads

_GAP_BYTES: Final = 16 << 10
"""Reading through a gap of this size is cheaper than a second read."""


class Found(NamedTuple):
    """The data of a range, with the size and checksum of its whole block."""

    data: bytes
    size: int
    checksum: int


def read_if_in_memory(store: BlockStore, wanted: BlockRange) -> Found | None:
    """Read a range from the page cache. Return None if that would block or the block has any problem."""
    opened = store.acquire_if_open(wanted.block)
    if opened is None:
        return None
    try:
        if wanted.start >= opened.size:
            return None
        data = opened.read_if_in_memory(wanted.start, min(wanted.end, opened.size))
        return None if data is None else Found(data, opened.size, opened.footer.crc32c)
    except BadBlock:
        return None  # the disk read that follows will quarantine it
    finally:
        store.release(opened)


def read_ranges(store: BlockStore, wanted: Sequence[BlockRange]) -> list[Found]:
    """Read all ranges, using readahead so that the disk serves them concurrently.

    Raises BadBlock, or NotFound if a block is not stored here or a range starts past its end.
    """
    if len(wanted) > 1:
        for one in wanted:
            with store.opened(one.block) as block:
                block.will_need(one.start, min(one.end, block.size))
    return [_read(store, one) for one in wanted]


def _read(store: BlockStore, wanted: BlockRange) -> Found:
    with store.opened(wanted.block) as block:
        if wanted.start >= block.size:
            raise NotFound(
                f"block {format_block(wanted.block)} has only {block.size} bytes: the range starts past its end"
            )
        return Found(block.read(wanted.start, min(wanted.end, block.size)), block.size, block.footer.crc32c)


def read_together(store: BlockStore, wanted: Sequence[BlockRange]) -> list[bytes | None]:
    """Read many small ranges. A range that is unavailable yields None; read it alone to get the error.

    Files written together are adjacent in a block, so nearby ranges are merged into one read.
    """
    found: list[bytes | None] = [None] * len(wanted)
    waiting = deque(sorted(range(len(wanted)), key=wanted.__getitem__))
    while waiting:
        members = [waiting.popleft()]
        block, start, end = wanted[members[0]]
        while waiting:
            following = wanted[waiting[0]]
            if following.block != block or following.start > end + _GAP_BYTES or following.end > start + CHECK_BYTES:
                break
            end = max(end, following.end)
            members.append(waiting.popleft())
        data = _read_if_good(store, BlockRange(block, start, end))
        if data is not None:
            for index in members:
                found[index] = data[wanted[index].start - start : wanted[index].end - start]
    return found


def _read_if_good(store: BlockStore, wanted: BlockRange) -> bytes | None:
    """Read a block range, or return None on any error.

    A corrupt block is not quarantined here, because the damage may lie in a gap between the requested ranges.
    """
    try:
        opened = store.acquire(wanted.block)
    except (BadBlock, NotFound, InputOutput):
        return None
    try:
        return opened.read(wanted.start, wanted.end) if wanted.end <= opened.size else None
    except (BadBlock, InputOutput):
        return None
    finally:
        store.release(opened)


async def get_blocks(request: web.Request) -> web.Response:
    """Serve `GET /blocks?reads=`. Respond with 404 if any block is missing or corrupt; peers are not consulted."""
    parameters = parse_query(request.rel_url.raw_query_string)
    text = parameters.pop(READS, None)
    if text is None or parameters:
        raise InvalidArgument(f"invalid query: expected `{READS}` as the only parameter")
    wanted = parse_reads(text)
    services = request.app[SERVICES]
    loop = asyncio.get_running_loop()
    try:
        found = await loop.run_in_executor(services.pool, read_ranges, services.store, wanted)
    except BadBlock as error:
        raise NotFound(str(error)) from error
    body = b"".join(encode_answer([one.data for one in found]))
    return web.Response(body=body, content_type="application/octet-stream")
