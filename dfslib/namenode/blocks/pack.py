"""Packs small bodies from several clients into one block, so that they share one fan-out and one fsync per datanode.

There is no batching delay: a lone body is written at once. Bodies that arrive meanwhile form the next pack, so packs
grow with the load. Only one pack is written at a time. With two, packs were smaller, and 16 clients got 1,380 files/s
instead of 1,610.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, NamedTuple

from dfslib.errors import DfsError
from dfslib.model import BlockRef, Origin
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.runtime.tasks import Tasks
from dfslib.wire.routes import MAX_ORIGIN_BYTES, ORIGIN_OVERHEAD

SMALL_BYTES: Final = 128 << 10
"""The largest body that is packed. For larger ones, a separate block adds little cost."""
_PACK_BYTES: Final = 4 << 20
"""The largest pack: under 50 ms on a slow disk."""


class Packed(NamedTuple):
    """The location of a body in a pack. `ref.size` is the size of the whole pack."""

    ref: BlockRef
    block_offset: int


@dataclass
class HeldBodies:
    """The locations of several packed bodies. The caller sets `used` once they are committed to files."""

    places: list[Packed]
    used: bool = False


class _Kind(NamedTuple):
    """The properties that bodies must have in common to share a block."""

    copies: int
    sync: bool


class _Waiting(NamedTuple):
    data: bytes
    origin: Origin
    packed: asyncio.Future[Packed]


def _copy_error(error: BaseException) -> BaseException:
    """Return a pack's error for one of its bodies. A DfsError is copied, because each caller adds its own path."""
    if isinstance(error, DfsError):
        return error.again()
    return error if isinstance(error, Exception) else asyncio.CancelledError()


class Packer:
    def __init__(self, writer: BlockWriter, tasks: Tasks) -> None:
        self._writer = writer
        self._tasks = tasks
        self._waiting: dict[_Kind, deque[_Waiting]] = {}
        self._running: set[_Kind] = set()

    async def store(self, data: bytes, origin: Origin, copies: int, *, sync: bool = True) -> Packed:
        """Write a small request body as part of a shared block, and return its location.

        The block stays in flight until the caller releases it. Without `sync` it is only in the datanodes' memory.
        Raises NotEnoughDatanodes or NoSpace.
        """
        (packed,) = self._enqueue([(data, origin)], _Kind(copies, sync))
        try:
            return await packed
        except asyncio.CancelledError:
            self._release(packed, used=False)  # it may have been written just as the caller was cancelled
            raise

    @asynccontextmanager
    async def holding(self, bodies: Sequence[tuple[bytes, Origin]], copies: int) -> AsyncIterator[HeldBodies]:
        """Write many small bodies into shared blocks, and hold these in flight while the caller commits them.

        Raises NotEnoughDatanodes or NoSpace.
        """
        futures = self._enqueue(bodies, _Kind(copies, sync=True))
        held = HeldBodies([])
        try:
            held.places = [await packed for packed in futures]
            yield held
        finally:
            for packed in futures:
                self._release(packed, used=held.used)

    def _enqueue(self, bodies: Sequence[tuple[bytes, Origin]], kind: _Kind) -> list[asyncio.Future[Packed]]:
        loop = asyncio.get_running_loop()
        waiting = [_Waiting(data, origin, loop.create_future()) for data, origin in bodies]
        self._waiting.setdefault(kind, deque()).extend(waiting)
        if kind not in self._running:
            self._running.add(kind)
            self._tasks.spawn(self._run(kind), "pack")
        return [body.packed for body in waiting]

    def _release(self, packed: asyncio.Future[Packed], *, used: bool) -> None:
        """Release a written body's block, or withdraw a body that is not written yet."""
        packed.cancel()
        if not packed.cancelled() and packed.exception() is None:
            ref = packed.result().ref
            self._writer.release(ref.block, ref.nodes, used=used)

    async def _run(self, kind: _Kind) -> None:
        try:
            while self._waiting[kind]:
                await self._write(self._take(kind), kind)
        finally:
            self._running.discard(kind)

    def _take(self, kind: _Kind) -> list[_Waiting]:
        queue = self._waiting[kind]
        taken: list[_Waiting] = []
        size = origins = 0
        while queue:
            body = queue[0]
            size += len(body.data)
            origins += len(body.origin.path) + ORIGIN_OVERHEAD
            if taken and (size > _PACK_BYTES or origins > MAX_ORIGIN_BYTES):
                break
            taken.append(queue.popleft())
        return taken

    async def _write(self, bodies: list[_Waiting], kind: _Kind) -> None:
        bodies = [body for body in bodies if not body.packed.cancelled()]
        if not bodies:
            return
        offsets: list[int] = []
        origins: list[Origin] = []
        at = 0
        for body in bodies:
            offsets.append(at)
            origins.append(Origin(body.origin.path, body.origin.ino, 0, len(body.data), at))
            at += len(body.data)
        data = b"".join(body.data for body in bodies)
        try:
            await self._writer.wait_for_space(kind.copies, len(data))
            ref = await self._writer.write(data, origins, kind.copies, writers=len(bodies), sync=kind.sync)
        except BaseException as error:
            for body in bodies:
                if not body.packed.done():
                    body.packed.set_exception(_copy_error(error))
            if isinstance(error, Exception):
                return
            raise
        for body, offset in zip(bodies, offsets, strict=True):
            if body.packed.cancelled():
                self._writer.release(ref.block, ref.nodes, used=False)
            else:
                body.packed.set_result(Packed(ref, offset))
