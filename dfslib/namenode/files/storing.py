"""Bodies become files' content: those of small files go into the metadata with their names, in one transaction, and a
moment later to datanodes (blocks/deferral.py); all others go to datanodes first.

Small ones do so, too, where the metadata is on one disk alone, unless an operator has asked for that.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from dfslib.errors import DfsError, NotEnoughDatanodes
from dfslib.model import Extent, NodeId, Origin
from dfslib.namenode.blocks.deferral import DEFERRED_MAX, TOTAL_MAX, Deferral
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.files.receive import ReceivedBody, Receiver, chain
from dfslib.namenode.operations.contents import Deferred, NotDeferred
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.operation import Done, Operation
from dfslib.namenode.operations.service import Service

_DISKS: Final = 2
"""That have what is in the metadata, where another machine has each commit before it is acknowledged. Who asks for more
has the bytes on datanodes first."""


class Stored(NamedTuple):
    """`replicas`: on how many datanodes the bytes are; of small ones, on how many they are to be in a moment."""

    done: Done
    replicas: int | None


class Storing:
    def __init__(
        self,
        service: Service,
        writer: BlockWriter,
        receiver: Receiver,
        deferral: Deferral,
        is_log_enough: Callable[[], bool],
    ) -> None:
        """`is_log_enough`: whether another machine has what is committed before that is acknowledged, or none is to."""
        self._service = service
        self._writer = writer
        self._receiver = receiver
        self._deferral = deferral
        self._is_log_enough = is_log_enough

    async def store(
        self,
        body: AsyncIterator[bytes],
        size: int | None,
        origin: Origin,
        copies: int,
        context: Context,
        operation: Callable[[ReceivedBody], Operation],
    ) -> Stored:
        """Run the operation that makes a body (of `size` bytes, where that was announced) a file's. `operation` may be
        asked for twice.

        Raises what Receiver.receive and Service.run do.
        """
        await self._writer.until_back(copies)
        if (size is None or size <= DEFERRED_MAX) and self._may_defer(copies):
            replicas = None if self._deferral.is_alone else self._writer.expected(copies)
            head = bytearray()
            while len(head) <= DEFERRED_MAX and (piece := await anext(body, b"")):
                head += piece
            data = bytes(head)
            if len(data) <= DEFERRED_MAX and self._may_defer(copies):  # a body may take its time
                done = await self._defer(data, origin, context, operation)
                if done is not None:
                    return Stored(done, replicas if data else None)
            body = chain(data, body) if data else body
        return await self.store_on_datanodes(body, size, origin, copies, context, operation)

    async def store_on_datanodes(
        self,
        body: AsyncIterator[bytes],
        size: int | None,
        origin: Origin,
        copies: int,
        context: Context,
        operation: Callable[[ReceivedBody], Operation],
        home: NodeId | None = None,
    ) -> Stored:
        """As `store`, but nothing is deferred, and the caller has waited for `BlockWriter.until_back`."""
        self._require_datanodes()
        async with self._receiver.receive(body, size, origin, copies, home) as content:
            outcome = await self._service.run(operation(content), context)
            content.used = not outcome.repeated
        return Stored(outcome.done, min((len(block.nodes) for block in content.blocks), default=None))

    async def check_space(self, copies: int, size: int) -> None:
        """Raise NotEnoughDatanodes or NoSpace if `size` bytes cannot be stored on datanodes now."""
        await self._writer.until_back(copies)
        self._require_datanodes()
        self._writer.check_space(copies, size)

    def _require_datanodes(self) -> None:
        if self._deferral.is_alone:
            raise NotEnoughDatanodes(
                f"there are no datanodes: files of up to {DEFERRED_MAX >> 10} KiB are kept without, "
                f"{TOTAL_MAX >> 20} MiB in all"
            )

    def _may_defer(self, copies: int) -> bool:
        return self._is_log_enough() and self._writer.required(copies) <= _DISKS

    async def _defer(
        self, data: bytes, origin: Origin, context: Context, operation: Callable[[ReceivedBody], Operation]
    ) -> Done | None:
        """None where the bytes have to go to datanodes first; then nothing was done."""
        if not data:
            return (await self._service.run(operation(ReceivedBody(0, [], [])), context)).done
        admission = self._deferral.admit(origin.ino, len(data), None, origin.path)
        if admission is None:
            return None
        block = self._deferral.new_id()
        pieces = [Extent(0, len(data), block)]
        content = ReceivedBody(len(data), pieces, [], deferred=Deferred(block, data, admission.may_stay))
        with admission:
            try:
                done = (await self._service.run(operation(content), context)).done
            except NotDeferred:
                return None
        if done.attr is not None and not self._is_log_enough():
            # The machine that was to have it went away meanwhile, and no other one took over.
            with suppress(DfsError):  # then it is as with all that is committed now: `status` tells that it is alone
                async with self._deferral.none_of(done.attr.ino):
                    pass
        return done
