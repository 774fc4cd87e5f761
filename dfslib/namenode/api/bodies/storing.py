"""Stores a request's body as a file's content.

A small body is committed with the metadata in one transaction, and moved to datanodes shortly after
(blocks/deferral.py). Other bodies go to datanodes first. So do small ones if the metadata is on only one disk, unless
the operator has accepted that risk.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from dfslib.errors import DfsError, NotEnoughDatanodes
from dfslib.model import Extent, NodeId, Origin
from dfslib.namenode.blocks.deferral import TOTAL_MAX, Deferral
from dfslib.namenode.blocks.receive import ReceivedBody, Receiver, chain
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.service import Service
from dfslib.tree.operations.contents import Deferred, NotDeferred
from dfslib.tree.operations.operation import Done, Operation
from dfslib.wire.session import DEFERRED_MAX

_DISKS: Final = 2
"""The disks that hold a commit if it is replicated before it is acknowledged. A write that needs more replicas than
this goes to datanodes first.
"""


class Stored(NamedTuple):
    """The result of a write. `replicas` is the number of datanodes that hold the bytes, or soon will if deferred."""

    done: Done
    replicas: int | None


class BodyStore:
    def __init__(
        self,
        service: Service,
        writer: BlockWriter,
        receiver: Receiver,
        deferral: Deferral,
        is_log_enough: Callable[[], bool],
    ) -> None:
        """Set up the storing of request bodies.

        `is_log_enough` returns whether commits reach a second machine before they are acknowledged, or the operator has
        waived that.
        """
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
        """Store a body, and run the operation that commits it to a file. `size` is its announced length, if any.

        `operation` builds that operation, and may be called twice. Raises the errors of Receiver.receive and
        Service.run.
        """
        await self._writer.wait_for_datanodes(copies, size or 0)
        if (size is None or size <= DEFERRED_MAX) and self._may_defer(copies):
            replicas = None if self._deferral.is_metadata_only else self._writer.expected(copies)
            head = bytearray()
            while len(head) <= DEFERRED_MAX and (piece := await anext(body, b"")):
                head += piece
            data = bytes(head)
            # checked again: receiving the body may have taken long
            if len(data) <= DEFERRED_MAX and self._may_defer(copies):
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
        """Store a body on datanodes, however small it is, and run the operation that commits it to a file.

        The arguments are those of `store`. The caller must have awaited `BlockWriter.wait_for_datanodes`.
        """
        self._require_datanodes()
        async with self._receiver.receive(body, size, origin, copies, home) as content:
            outcome = await self._service.run(operation(content), context)
            content.used = not outcome.repeated
        return Stored(outcome.done, min((len(block.nodes) for block in content.blocks), default=None))

    async def check_space(self, copies: int, size: int) -> None:
        """Raise NotEnoughDatanodes or NoSpace if `size` bytes cannot be stored on datanodes now."""
        await self._writer.wait_for_datanodes(copies, size)
        self._require_datanodes()
        self._writer.check_space(copies, size)

    def _require_datanodes(self) -> None:
        if self._deferral.is_metadata_only:
            raise NotEnoughDatanodes(
                f"there are no datanodes, so only files of up to {DEFERRED_MAX >> 10} KiB can be stored, "
                f"{TOTAL_MAX >> 20} MiB in all: add a datanode"
            )

    def _may_defer(self, copies: int) -> bool:
        return self._is_log_enough() and self._writer.required(copies) <= _DISKS

    async def _defer(
        self, data: bytes, origin: Origin, context: Context, operation: Callable[[ReceivedBody], Operation]
    ) -> Done | None:
        """Commit a small body with the metadata. Return None, having done nothing, if it must go to datanodes first."""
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
            # The standby log's datanode went away meanwhile, and no other took over.
            with suppress(DfsError):  # it is then on one disk like all current commits, which `status` reports
                async with self._deferral.flushed(done.attr.ino):
                    pass
        return done
