"""Read a block range from a given list of datanodes, failing over to the next one on errors."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby
from typing import Final

import aiohttp

from dfslib.errors import DfsError, InputOutput, InvalidArgument, NotFound
from dfslib.model import BlockId, Origin, format_block
from dfslib.runtime.logs import event
from dfslib.wire import messages, routes
from dfslib.wire.origins import parse_origins
from dfslib.wire.reads import BlockRange

log = logging.getLogger("dfs.transfer")

PEER_TIMEOUT: Final = aiohttp.ClientTimeout(total=None, sock_connect=5, sock_read=15)
"""A peer that sends nothing for 15 s counts as stuck. A disk that retries a bad sector takes up to 10 s."""
_GAP_BYTES: Final = 64 << 10
"""The largest gap between two pieces that is read and discarded, which costs less than a second request."""
_SPAN_BYTES: Final = 8 << 20
"""Pieces are read with one request only if they start within this distance, which bounds the memory for gaps."""
_BLOCKS_AT_ONCE: Final = 4
"""The pieces of a fragmented range lie in hundreds of blocks, whose round trips would otherwise add up."""
_CONTENT_RANGE: Final = re.compile(r"bytes (\d+)-(\d+)/(\d+)", re.ASCII)


RangeReader = Callable[[int, int], AsyncGenerator[bytes, None]]
"""Yields the bytes [start, end) of one block."""


class PeerFailed(Exception):
    """A peer cannot serve the requested range. The message says why."""


@dataclass(frozen=True)
class BlockDescription:
    """A block's size in bytes, checksum and origins, as reported by a datanode that holds it."""

    size: int
    crc32c: int
    origins: list[Origin] = field(default_factory=list)


async def describe_block(
    session: aiohttp.ClientSession, urls: Sequence[str], block: BlockId, crc32c: int | None = None
) -> BlockDescription:
    """Describe a block, using the first datanode in `urls` that holds it (with checksum `crc32c`, if given).

    Raises InputOutput if none does.
    """
    failures: list[str] = []
    for url in urls:
        try:
            async with session.head(
                url.rstrip("/") + routes.block(block), params={"local": "true"}, timeout=PEER_TIMEOUT
            ) as response:
                if response.status != 200 or response.content_length is None:
                    raise PeerFailed(f"HTTP status {response.status}")
                found = int(response.headers[routes.HEADER_CRC32C], 16)
                if crc32c not in (None, found):
                    raise PeerFailed(f"the datanode's replica has CRC32C {found:08x} instead of {crc32c:08x}")
                origins = parse_origins(response.headers.get(routes.HEADER_ORIGIN))
                return BlockDescription(response.content_length, found, origins)
        except (PeerFailed, InvalidArgument, aiohttp.ClientError, TimeoutError, OSError, KeyError, ValueError) as error:
            failures.append(f"{url}: {str(error) or type(error).__name__}")
    raise InputOutput(f"block {format_block(block)} is on no datanode: {'; '.join(failures) or 'none holds it'}")


class PeerLacks(PeerFailed):
    """A peer does not hold the block."""


async def read_block(
    session: aiohttp.ClientSession, urls: Sequence[str], block: BlockId, start: int, end: int,
    *, unreached: type[DfsError] = InputOutput,
) -> AsyncGenerator[bytes, None]:  # fmt: skip
    """Yield bytes [start, end) of `block` in chunks, from the first datanode in `urls` that holds it.

    If a datanode fails, the next one continues at the same byte. If all fail, raises InputOutput, or `unreached` if any
    failure was a connection error, since that datanode may still have the data.
    """
    position = start
    kind: type[DfsError] = InputOutput
    failures: list[str] = []
    for url in urls:
        if position >= end:
            return
        try:
            async with aclosing(_read_from(session, url, block, position, end)) as pieces:
                async for piece in pieces:
                    position += len(piece)
                    yield piece
        except (PeerFailed, aiohttp.ClientError, TimeoutError, OSError) as error:
            reason = str(error) or type(error).__name__
            failures.append(f"{url}: {reason}")
            if isinstance(error, aiohttp.ClientConnectionError | OSError):
                kind = unreached
            if isinstance(error, PeerLacks):
                continue  # not worth a warning: the namenode's block locations can be a second old
            log.warning(event("peer failed", block=format_block(block), peer=url, at=position, reason=reason))
    if position < end:
        tried = "; ".join(failures) or "no datanode has it"
        raise kind(f"block {format_block(block)} cannot be read from {position} to {end}: {tried}")


async def read_pieces(
    session: aiohttp.ClientSession, urls: Callable[[BlockId], Awaitable[Sequence[str]]], wanted: Sequence[BlockRange],
    *, unreached: type[DfsError] = InputOutput,
) -> list[bytes]:  # fmt: skip
    """Return the data of each range. Nearby ranges of one block are read with one request.

    `urls` returns the datanodes that hold a block, and is called once for each. Raises as `read_block`.
    """

    async def reader(block: BlockId) -> RangeReader:
        return partial(read_block, session, await urls(block), block, unreached=unreached)

    return await read_pieces_from(reader, wanted)


async def read_pieces_from(
    reader: Callable[[BlockId], Awaitable[RangeReader]], wanted: Sequence[BlockRange]
) -> list[bytes]:
    """Like `read_pieces`, with a function that is called once for each block and returns its reader."""
    found: dict[BlockRange, bytes] = {}
    waiting = deque((block, list(groups)) for block, groups in groupby(_nearby(wanted), lambda near: near[0].block))

    async def read_waiting() -> None:
        while waiting:
            block, groups = waiting.popleft()
            read = await reader(block)
            for near in groups:
                start, end = near[0].start, max(one.end for one in near)
                data = b"".join([part async for part in read(start, end)])
                found.update((one, data[one.start - start : one.end - start]) for one in near)

    try:
        async with asyncio.TaskGroup() as readers:
            for _ in range(min(_BLOCKS_AT_ONCE, len(waiting))):
                readers.create_task(read_waiting())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return [found[one] for one in wanted]


def _nearby(wanted: Sequence[BlockRange]) -> Iterator[list[BlockRange]]:
    """Sort the ranges by block and offset, and group those that one request should read."""
    near: list[BlockRange] = []
    for one in sorted(wanted):
        if near and (
            one.block != near[0].block or one.start > min(near[-1].end + _GAP_BYTES, near[0].start + _SPAN_BYTES)
        ):
            yield near
            near = []
        near.append(one)
    if near:
        yield near


async def _read_from(
    session: aiohttp.ClientSession, url: str, block: BlockId, start: int, end: int
) -> AsyncGenerator[bytes, None]:
    async with session.get(
        url.rstrip("/") + routes.block(block),
        params={"local": "true"},
        headers={"Range": f"bytes={start}-{end - 1}"},
        timeout=PEER_TIMEOUT,
    ) as response:
        if response.status != 206:
            # Limit the read, because the server may not be a datanode.
            error = messages.decode_error(await response.content.read(4096), response.status)
            raise PeerLacks(str(error)) if isinstance(error, NotFound) else PeerFailed(str(error))
        match = _CONTENT_RANGE.fullmatch(response.headers.get("Content-Range", ""))
        if not match or (int(match[1]), int(match[2])) != (start, end - 1):
            raise PeerFailed(f"the datanode returned the wrong range {response.headers.get('Content-Range')!r}")
        left = end - start
        async for piece in response.content.iter_any():
            if len(piece) > left:
                raise PeerFailed("the datanode sent more bytes than requested")
            left -= len(piece)
            yield piece
        if left:
            raise PeerFailed(f"the response ended {left} bytes early")
