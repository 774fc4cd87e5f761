"""Stores the content that a gateway's change brings, and runs that change."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, nullcontext, suppress

from dfslib.errors import BlockGone, FileTooLarge, NotFound
from dfslib.model import Extent, InodeId, Origin
from dfslib.namenode.api.bodies.storing import BodyStore
from dfslib.namenode.api.bodies.uploads import Uploads
from dfslib.namenode.blocks.receive import ReceivedBody
from dfslib.namenode.blocks.write import BlockWriter
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.fingerprints import Identity
from dfslib.namenode.operations.objects import queries
from dfslib.namenode.operations.objects.contents import Content, Source
from dfslib.namenode.operations.once import Remembered
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.sessions.contexts import request_id
from dfslib.namenode.sessions.session import Session
from dfslib.namenode.sessions.writing import Writing
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import objects as wire
from dfslib.wire.session import INLINE_MAX, NOTHING, Commit, Sync
from dfslib.wire.webdav import Store

_Call = wire.Put | wire.PutPart | wire.Stage | Store
_Write = Callable[[Source], Operation]


class Contents:
    """Runs the changes that bring content, after it has been stored in the way that its source needs."""

    def __init__(
        self, service: Service, writer: BlockWriter, bodies: BodyStore, writing: Writing, uploads: Uploads
    ) -> None:
        self._service = service
        self._writer = writer
        self._bodies = bodies
        self._writing = writing
        self._uploads = uploads

    async def write(self, session: Session, call: _Call, operation: _Write, context: Context) -> Done:
        source = call.source
        if isinstance(source, wire.Inline):
            return await self._write_inline(call, source.data, operation, context)
        if isinstance(source, wire.Uploaded):
            pieces = [Extent(0, source.block.size, source.block.block)]
            commit, content = (
                Commit(NOTHING, pieces, [source.block]),
                Content(source.block.size, pieces, [source.block]),
            )
            with self._uploads.using(call.upload.ino) if isinstance(call, wire.Stage) else nullcontext():
                return await self._writing.run_commits(session, operation(content), context, [commit])
        if isinstance(source, wire.Copied):
            await self._writing.sync(Sync(source.ino))  # a mount may have written the source without fsync
        return (await self._service.run(operation(source), context)).done

    async def sync(self, name: wire.Name, context: Context) -> None:
        """Make a file durable before it is copied, because a mount may have written it without fsync."""
        with suppress(NotFound):  # the copy reports it
            found = self._service.look(queries.Find(wire.Find(name), context.who.user), context)
            await self._writing.sync(Sync(found.attr.ino))

    async def _write_inline(self, call: _Call, data: bytes, write: _Write, context: Context) -> Done:
        if len(data) > INLINE_MAX:
            raise FileTooLarge(f"an inline body must be at most {INLINE_MAX} bytes")
        upload = None if isinstance(call, wire.Put | Store) else call.upload
        query = queries.Prepare(wire.Prepare(call.name, len(data), upload=upload), context.who.user)
        found = self._service.unless_done(context, lambda: self._service.look(query, context))
        if isinstance(found, Remembered):
            await self._service.until_replicated()
            return found.done

        def operation(new: ReceivedBody) -> Operation:
            return write(Content(new.size, new.pieces, new.blocks, new.deferred))

        origin, copies = Origin(found.path, InodeId(0), 0, 0), self._writer.copies(found.replication)
        return (await self._bodies.store(_once(data), len(data), origin, copies, context, operation)).done


def change_context(session: Session, seq: int, source: wire.Source | None, who: Principal) -> Context:
    """Return the context of a change. It names no session, because the gateway is granted nothing by the change."""

    def holding(_: ReadTxn) -> AbstractContextManager[None]:
        if isinstance(source, wire.Uploaded) and source.block.block not in session.blocks:
            raise BlockGone
        return nullcontext()

    identity = Identity(request_id(session, seq))
    return Context(who=who, identity=identity, holding=holding, address=session.address, mount=session.name)


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
