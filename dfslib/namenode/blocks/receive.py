"""Stores a request's body as blocks on datanodes. Small bodies are packed, large ones streamed in constant memory."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final

from dfslib.errors import FileTooLarge
from dfslib.model import BLOCK_SIZE, FILE_SIZE_MAX, BlockRef, Extent, NodeId, Origin
from dfslib.namenode.blocks.pack import SMALL_BYTES, Packer
from dfslib.namenode.blocks.write import BlockWriter, OutgoingBlock

_FINISHING: Final = 2
"""The most blocks being fsynced while the next one arrives. This bounds an upload's memory."""


@dataclass
class ReceivedBody:
    """Bytes that are durable on datanodes, but not part of a file yet. Offsets start at 0.

    The caller sets `used` once it has committed them to a file. Otherwise they are discarded.
    """

    size: int
    pieces: list[Extent]
    blocks: list[BlockRef]
    used: bool = False


class Receiver:
    def __init__(self, writer: BlockWriter, packer: Packer) -> None:
        self._writer = writer
        self._packer = packer

    @asynccontextmanager
    async def receive(
        self, body: AsyncIterator[bytes], size: int | None, origin: Origin, copies: int, home: NodeId | None = None
    ) -> AsyncIterator[ReceivedBody]:
        """Store a body, which the caller commits to a file inside the context. `size` is its announced length, if any.

        If it is not marked `used` on exit, it is discarded, unless its transaction committed after all. For a body that
        continues a file, pass `home` (see BlockWriter.stream).

        Raises NotEnoughDatanodes, NoSpace, FileTooLarge, and any error from reading the body.
        """
        if size is not None and size > FILE_SIZE_MAX:
            raise FileTooLarge
        self._writer.check_space(copies, size or 0)
        head = bytearray()
        while len(head) <= SMALL_BYTES and (chunk := await anext(body, b"")):
            head += chunk
        if len(head) <= SMALL_BYTES:
            received = self._pack(bytes(head), origin, copies)
        else:
            received = self._stream(chain(bytes(head), body), size, origin, copies, home)
        async with received as content:
            yield content

    @asynccontextmanager
    async def _pack(self, data: bytes, origin: Origin, copies: int) -> AsyncIterator[ReceivedBody]:
        if not data:
            yield ReceivedBody(0, [], [])
            return
        packed = await self._packer.store(data, origin, copies)
        content = ReceivedBody(len(data), [Extent(0, len(data), packed.ref.block, packed.block_offset)], [packed.ref])
        try:
            yield content
        finally:
            self._writer.release(packed.ref.block, packed.ref.nodes, used=content.used)

    @asynccontextmanager
    async def _stream(
        self, body: AsyncIterator[bytes], size: int | None, origin: Origin, copies: int, home: NodeId | None
    ) -> AsyncIterator[ReceivedBody]:
        async def start(size: int | None, origin: Origin, first: NodeId | None) -> OutgoingBlock:
            return await self._writer.stream(size, [origin], copies, home or first)

        upload = _Upload(start, size, origin)
        content: ReceivedBody | None = None
        try:
            async for chunk in body:
                await upload.write(chunk)
            content = await upload.finish()
            yield content
        finally:
            await upload.close(used=content is not None and content.used)


class _Upload:
    """Splits a long body into blocks. Earlier blocks are fsynced while the next one arrives."""

    def __init__(
        self,
        start: Callable[[int | None, Origin, NodeId | None], Awaitable[OutgoingBlock]],
        size: int | None,
        origin: Origin,
    ) -> None:
        self._start = start
        self._announced = size
        self._origin = origin
        self._received = 0
        self._open: OutgoingBlock | None = None
        self._finishing: deque[asyncio.Task[BlockRef]] = deque()
        self._started: list[OutgoingBlock] = []
        self._pieces: list[Extent] = []
        self._blocks: list[BlockRef] = []

    async def write(self, chunk: bytes) -> None:
        while chunk:
            if self._open is None:
                self._open = await self._next_block()
            space = (self._open.short_size or BLOCK_SIZE) - self._open.size
            part, chunk = (chunk, b"") if len(chunk) <= space else (chunk[:space], chunk[space:])
            await self._open.send(part)
            self._received += len(part)
            if len(part) == space:
                await self._end_block()

    async def finish(self) -> ReceivedBody:
        """Wait until all blocks are durable. Raises NotEnoughDatanodes or NoSpace."""
        if self._open is not None:
            await self._end_block()
        while self._finishing:
            await self._collect()
        return ReceivedBody(self._received, self._pieces, self._blocks)

    async def close(self, *, used: bool) -> None:
        """Abort the unfinished blocks and release all blocks, even if this call is cancelled."""
        try:
            if self._open is not None:
                await self._open.abort()
            for task in self._finishing:
                task.cancel()
            await asyncio.gather(*self._finishing, return_exceptions=True)
        finally:
            for block in self._started:
                block.release(used=used)

    async def _next_block(self) -> OutgoingBlock:
        size = None
        if self._announced is not None:
            size = max(0, min(BLOCK_SIZE, self._announced - self._received))
        origin = Origin(self._origin.path, self._origin.ino, self._origin.offset + self._received, size or BLOCK_SIZE)
        home = self._started[0].nodes[0] if self._started else None
        block = await self._start(size, origin, home)
        self._started.append(block)
        return block

    async def _end_block(self) -> None:
        assert self._open is not None
        block, self._open = self._open, None
        self._finishing.append(asyncio.create_task(block.finish()))
        if len(self._finishing) > _FINISHING:
            await self._collect()

    async def _collect(self) -> None:
        ref = await self._finishing[0]
        self._finishing.popleft()
        offset = self._pieces[-1].end if self._pieces else 0
        self._pieces.append(Extent(offset, ref.size, ref.block))
        self._blocks.append(ref)


async def chain(head: bytes, body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield `head` and then the rest of `body`."""
    yield head
    async for chunk in body:
        yield chunk
