"""Answers the calls that a gateway makes for its clients, each with that client's rights.

A gateway caches no metadata and holds no leases. Like a request by path, a call waits for the mounts that have
unflushed changes along its path. If too many of a gateway's calls are waiting already, it gets Unavailable instead.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final, cast

from dfslib.errors import DfsError, NotFound
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.access.limits import Limits
from dfslib.namenode.api.gateway_contents import Contents, change_context
from dfslib.namenode.api.s3.callers import Callers
from dfslib.namenode.api.webdav.calls import WebDavCalls
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.objects import changes, queries
from dfslib.namenode.operations.objects.contents import Source
from dfslib.namenode.operations.objects.places import directory_of, path_of
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.session import Session
from dfslib.tree.buckets import BUCKETS
from dfslib.tree.lookup import TreePath
from dfslib.tree.operations.operation import Done, Operation, Query
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import objects as wire
from dfslib.wire.session import ForClient, Result, encode
from dfslib.wire.webdav import DavCall, Describe

_FOUND_BYTES: Final = 2 << 20
"""The limit on a `FoundMany`, well below that of a frame."""


class GatewayCalls:
    def __init__(
        self,
        engine: MetadataEngine,
        service: Service,
        callers: Callers,
        paths: Paths,
        contents: Contents,
        room: Room,
        limits: Limits,
        webdav: WebDavCalls,
    ) -> None:
        self._webdav = webdav
        self._engine = engine
        self._service = service
        self._callers = callers
        self._paths = paths
        self._contents = contents
        self._room = room
        self._limits = limits

    def look(self, session: Session, request: ForClient) -> Result | None:
        """Answer a call that needs no waiting, and return None for any other. Each call passes here first."""
        caller, call = request.caller, request.call
        if isinstance(call, wire.Check):
            return self._callers.check(caller, call)
        if isinstance(call, wire.FindMany):
            return self._find_many(session, caller, call)
        self._limits.ask(self._callers.payer(caller) or session.name)
        if isinstance(call, Describe) and not self._paths.has_exclusive_leases:
            return self._webdav.describe(call, self._callers.principal(caller, call))
        if isinstance(call, DavCall | wire.Change | wire.Prepare) or self._paths.has_exclusive_leases:
            return None
        return self._read(call, self._callers.principal(caller, call))

    async def change(self, session: Session, seq: int, request: ForClient) -> Result:
        """Answer a call that `look` has not. A change is applied once, however often it is sent."""
        call = request.call
        assert not isinstance(call, wire.Check | wire.FindMany)
        who = self._callers.principal(request.caller, call)
        if isinstance(call, DavCall):
            return await self._webdav.answer(session, seq, call, who)
        if isinstance(call, wire.Change | wire.Prepare):
            require_writing(who)
        if self._paths.has_exclusive_leases:
            with session.recalling() as may_wait:
                await self._recall(call, may_wait)
            who = self._callers.principal(request.caller, call)  # the name may now lead to a bucket that is private
        if isinstance(call, wire.Prepare):
            found = self._service.look(queries.Prepare(call, who.user), Context(who=who))
            if found.project:
                await self._room.require(found.project, call.size - found.replaced_bytes, is_new=found.is_new)
            return wire.Prepared(found.replication)
        if not isinstance(call, wire.Change):
            return self._read(call, who)
        source = call.source if isinstance(call, wire.Put | wire.PutPart | wire.Stage) else None
        attr, created = await self._apply(session, call, change_context(session, seq, source, who))
        return wire.Written() if attr is None else wire.Written(attr.ino, attr.mtime_ns, created)

    def _find_many(self, session: Session, caller: wire.Caller, many: wire.FindMany) -> wire.FoundMany:
        """Answer calls until one has to wait or is refused. The gateway repeats that one alone, and gets its error."""
        results: list[wire.Found | None] = []
        size_bytes, context = 0, None
        with suppress(DfsError):
            for call in () if self._paths.has_exclusive_leases else many.calls:
                self._limits.ask(self._callers.payer(caller) or session.name)
                if context is None or not caller.key:  # anonymous access depends on the bucket
                    context = Context(who=self._callers.principal(caller, call))
                try:
                    found = self._service.look(queries.Find(call, context.who.user), context)
                except NotFound as error:
                    if type(error) is not NotFound:
                        raise
                    found = None
                if (size_bytes := size_bytes + len(encode(found))) > _FOUND_BYTES:
                    break
                results.append(found)
        return wire.FoundMany(results)

    def _read(self, call: wire.Read, who: Principal) -> Result:
        query: Query[Result]
        match call:
            case wire.Find():
                query = queries.Find(call, who.user)
            case wire.ListKeys():
                query = queries.ListKeys(call, who.user)
            case wire.FindBucket(name):
                query = queries.FindBucket(name, who.path)
            case wire.ListBuckets():
                query = queries.ListBuckets(call, who.path)
            case wire.ListParts():
                query = queries.ListParts(call, who.user)
            case _:
                assert isinstance(call, wire.ListUploads)
                query = queries.ListUploads(call, who.user)
        return cast(Result, self._service.look(query, Context(who=who)))

    async def _apply(self, session: Session, call: wire.Change, context: Context) -> Done:
        if isinstance(call, wire.Put | wire.PutPart | wire.Stage):
            return await self._contents.write(session, call, partial(_write, call, context.who), context)
        return (await self._service.run(_operation(call, context.who), context)).done

    async def _recall(self, call: wire.Read | wire.Change, may_wait: bool) -> None:
        if isinstance(call, wire.ListBuckets):
            await self._paths.recall([TreePath([BUCKETS])], may_wait=may_wait)
            return
        names = [directory_of(call.name) if isinstance(call, wire.ListKeys) else call.name]
        if isinstance(call, wire.Put | wire.PutPart) and isinstance(call.source, wire.Copied):
            names.append(call.source.source)
        is_deep = isinstance(call, wire.DeleteBucket) or (isinstance(call, wire.ListKeys) and call.delimiter != b"/")
        paths = self._engine.read(lambda txn: [TreePath(path_of(txn, name)) for name in names])
        await self._paths.recall(paths, is_deep=is_deep, may_wait=may_wait)


def _write(call: wire.Put | wire.PutPart | wire.Stage, who: Principal, source: Source) -> Operation:
    if isinstance(call, wire.Put):
        return changes.Put(call.name, who.user, source, call.description, call.condition)
    if isinstance(call, wire.PutPart):
        return changes.PutPart(call.name, who.user, source, call.upload, call.part)
    return changes.Stage(call.name, who.user, source, call.upload, call.offset)


def _operation(call: wire.Change, who: Principal) -> Operation:
    match call:
        case wire.Delete(name, condition):
            return changes.Delete(name, who.user, condition, who.path)
        case wire.SetTags(name, tags):
            return changes.SetTags(name, who.user, tags)
        case wire.BeginMultipart(name, nonce, settings):
            return changes.BeginUpload(name, who.user, nonce, settings)
        case wire.BeginStaging(name, nonce):
            return changes.BeginUpload(name, who.user, nonce, None)
        case wire.Abort(name, upload, is_staging):
            return changes.Abort(name, who.user, upload, is_staging)
        case wire.SetCors(name, rules):
            return changes.SetCors(wire.Name(name.bucket), who.user, rules)
        case wire.DeleteBucket(name):
            return changes.DeleteBucket(wire.Name(name.bucket), who.user, who.path)
    assert isinstance(call, wire.CreateBucket)
    return changes.CreateBucket(wire.Name(call.name.bucket), who.user, call.is_public)
