"""Turns the calls of WebDAV gateways into queries and operations, with the rights of each call's client."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from dfslib.errors import Exists
from dfslib.model import InodeId
from dfslib.namenode.access.clients import require_writing
from dfslib.namenode.api.gateway_contents import Contents, change_context
from dfslib.namenode.api.webdav import changes, locks, queries
from dfslib.namenode.api.webdav.guards import Checks, LockedOnMount, is_within
from dfslib.namenode.history.schedules.undo import Undo
from dfslib.namenode.operations.by_path.paths import Paths
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.objects.places import split_key
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.service import Service
from dfslib.namenode.quotas.room import Room
from dfslib.namenode.sessions.session import Session
from dfslib.tree.lookup import TreePath
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByPath, unfollowed
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.projects import find_project
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import webdav as wire
from dfslib.wire.messages import DfBody
from dfslib.wire.objects import Name, Prepared, Written


class Spaces:
    """Reports used and available bytes: those of a project, within what the cluster has."""

    def __init__(self, engine: MetadataEngine, room: Room, df: Callable[[], DfBody]) -> None:
        self._engine = engine
        self._df = df
        self.require = room.require

    def of(self, projects: set[InodeId]) -> dict[InodeId, wire.Space]:
        cluster, found = self._df(), {}
        for project in projects:
            record = self._engine.read(partial(find_project, project=project))
            used, available = cluster.bytes if record is None else record.usage.bytes, cluster.available
            if record is not None and record.max_bytes is not None:
                available = min(available, max(0, record.max_bytes - used))
            found[project] = wire.Space(used, available)
        return found


class WebDavCalls:
    def __init__(
        self, service: Service, paths: Paths, contents: Contents, locker: locks.Locker, spaces: Spaces, undo: Undo
    ) -> None:
        self._service = service
        self._paths = paths
        self._contents = contents
        self._locker = locker
        self._spaces = spaces
        self._undo = undo

    def describe(self, call: wire.Describe, who: Principal) -> wire.Described:
        found = self._service.look(queries.Describe(call, self._checks(call, who)), Context(who=who))
        if not call.with_space:
            return found
        return replace(found, space=self._spaces.of({one.project for one in (found.resource, *found.members)}))

    async def answer(
        self, session: Session, seq: int, call: wire.DavCall, who: Principal
    ) -> wire.Described | Prepared | Written:
        """Answer a call after mounts have flushed their changes along its paths."""
        if not isinstance(call, wire.Describe):
            require_writing(who)
        if self._paths.has_exclusive_leases:
            with session.recalling() as may_wait:
                await self._recall(call, who, may_wait)
        if isinstance(call, wire.Describe):
            return self.describe(call, who)
        try:
            return await self._change(session, seq, call, who)
        except LockedOnMount as error:
            await self._locker.probe(error.ino)
            return await self._change(session, seq, call, who)

    async def _recall(self, call: wire.DavCall, who: Principal, may_wait: bool) -> None:
        names = [call.name, *(clause.name for clause in call.guard.clauses if clause.name is not None)]
        if isinstance(call, wire.Copy | wire.Move):
            names.append(call.target)
        paths = [path for name in names if is_within(path := split_key(name.key), who.path)]
        is_deep = isinstance(call, wire.Remove | wire.Copy | wire.Move | wire.Lock)
        await self._paths.recall(map(TreePath, paths), is_deep=is_deep, may_wait=may_wait)

    async def _change(
        self, session: Session, seq: int, call: wire.PrepareStore | wire.Change, who: Principal
    ) -> Prepared | Written:
        checks = self._checks(call, who)
        if isinstance(call, wire.PrepareStore):
            found = self._service.look(queries.PrepareStore(call.name, checks), Context(who=who))
            if found.project:
                await self._spaces.require(found.project, call.size - found.replaced_bytes, is_new=found.is_new)
            return Prepared(found.replication)
        attr, created = await self._apply(session, seq, call, checks)
        return Written() if attr is None else Written(attr.ino, attr.mtime_ns, created, attr.version)

    async def _apply(self, session: Session, seq: int, call: wire.Change, checks: Checks) -> Done:
        who = checks.who
        context = change_context(session, seq, call.source if isinstance(call, wire.Store) else None, who)
        if isinstance(call, wire.Store):
            operation = partial(changes.Store, call.name, who.user, checks)
            return await self._contents.write(session, call, operation, context)
        if isinstance(call, wire.Lock):
            return await self._locker.take(call, checks, context)
        if isinstance(call, wire.MakeCollection) and is_within(who.path[:-1], split_key(call.name.key)):
            raise Exists("the resource exists")  # clients create every ancestor, and give up after a 403
        is_staged = isinstance(call, wire.Copy) and call.staging
        if isinstance(call, wire.Copy | wire.Move) and call.may_overwrite and not is_staged:
            context = self._undoable(context, call.target)
        elif isinstance(call, wire.Remove):
            context = self._undoable(context, call.name)
        if isinstance(call, wire.Copy):
            await self._contents.sync(call.name, context)
        done = (await self._service.run(_operation(call, checks), context)).done
        if call.guard.tokens or isinstance(call, wire.Unlock):
            self._locker.released()
        return done

    def _undoable(self, context: Context, removed: Name) -> Context:
        """Make a change take an automatic snapshot first if it removes a tree."""
        place = ByPath(RequestPath(TreePath(split_key(removed.key)), ""), unfollowed)
        return replace(context, prepare=partial(self._undo.before_delete, context, place))

    def _checks(self, call: wire.DavCall, who: Principal) -> Checks:
        return Checks(who, call.guard, self._locker.on_mounts, self._service.now_ns)


def _operation(call: wire.Change, checks: Checks) -> Operation:
    common = call.name, checks.who.user, checks
    match call:
        case wire.MakeCollection():
            return changes.MakeCollection(*common)
        case wire.Remove():
            return changes.Remove(*common)
        case wire.Copy():
            return changes.Copy(*common, call.target, call.may_overwrite, call.staging)
        case wire.Move():
            return changes.Move(*common, call.target, call.may_overwrite)
        case wire.Patch():
            return changes.Patch(*common, call.properties, call.mtime_ns)
        case wire.Refresh():
            return locks.Refresh(*common, call.timeout_s)
    assert isinstance(call, wire.Unlock)
    return locks.Unlock(*common, call.token)
