"""Turns the calls that only WebDAV has into queries and operations."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from dfslib.errors import ConditionFailed, Exists, NotPermitted
from dfslib.model import InodeId
from dfslib.namenode.access.space import space_seen_by
from dfslib.namenode.api.webdav import changes
from dfslib.namenode.api.webdav.locks import Locker, Refresh, Unlock
from dfslib.namenode.api.webdav.queries import Describe
from dfslib.namenode.blocks.layer import BlockLayer
from dfslib.namenode.files.service import FileService
from dfslib.namenode.operations.by_path.changes import Delete, Move, Overwrite
from dfslib.namenode.operations.by_path.literal import (
    any_entry,
    existing_member,
    existing_resource,
    place_of,
    resource_or_new,
)
from dfslib.namenode.operations.by_path.locks import Locks
from dfslib.namenode.operations.context import Context
from dfslib.namenode.operations.principal import Principal
from dfslib.namenode.operations.scope import is_inside
from dfslib.tree.operations.names import RemovalKind
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.projects import find_project
from dfslib.tree.transactions.engine import MetadataEngine
from dfslib.wire import objects
from dfslib.wire import webdav as wire


class WebDavCalls:
    def __init__(self, engine: MetadataEngine, files: FileService, locker: Locker, blocks: BlockLayer) -> None:
        self._engine = engine
        self._files = files
        self.locker: Final = locker
        self._blocks = blocks

    def describe(self, call: wire.Describe, context: Context, locks: Locks | None) -> wire.Described:
        assert locks is not None
        query = Describe(place_of(call.name, existing_resource), call, context.who.scope, locks)
        found = self._files.service.look(query, context)
        if not call.with_space:
            return found
        projects = {one.project for one in (found.resource, *found.members)}
        return replace(found, space=self._space_of(projects, context.who))

    async def change(self, call: objects.Delete | wire.Change, context: Context, locks: Locks) -> Done:
        if isinstance(call, wire.Lock):
            return await self.locker.take(call, context, locks)
        try:
            done = await self._files.run(_operation(call, context.who, locks), context)
        except Exists:
            if isinstance(call, wire.Copy | wire.Move):
                raise ConditionFailed("the destination exists, and Overwrite is F") from None
            raise
        if locks.tokens or isinstance(call, wire.Unlock):
            self.locker.released()
        return done

    def _space_of(self, projects: set[InodeId], who: Principal) -> dict[InodeId, wire.Space]:
        """Return the used and available bytes of each project, within what the cluster has."""
        cluster, found = space_seen_by(who, self._blocks.df()), {}
        for project in projects:
            record = self._engine.read(partial(find_project, project=project))
            used, available = cluster.bytes if record is None else record.used_bytes, cluster.available
            if record is not None and record.max_bytes is not None:
                available = min(available, max(0, record.max_bytes - used))
            found[project] = wire.Space(used, available)
        return found


def _operation(call: objects.Delete | wire.Change, who: Principal, locks: Locks) -> Operation:
    place = place_of(call.name, existing_resource)
    names = place.target.path.names
    match call:
        case objects.Delete():
            who.scope.require_removable(names)
            return Delete(place, RemovalKind.TREE, locks)
        case wire.MakeCollection():
            if not names or who.scope.is_below(names):
                raise Exists("the resource exists")  # clients create every ancestor, and give up after a 403
            return changes.MakeCollection(place_of(call.name, resource_or_new), locks)
        case wire.Copy() | wire.Move():
            target = place_of(call.target, resource_or_new)
            if is_inside(names, target.target.path.names) or is_inside(target.target.path.names, names):
                raise NotPermitted("the source and the destination are the same, or one contains the other")
            who.scope.require_removable(target.target.path.names)
            overwrite = Overwrite.ANYTHING if call.may_overwrite else Overwrite.NOTHING
            if isinstance(call, wire.Move):
                who.scope.require_removable(names)
                return Move(place, target, overwrite, locks)
            source = place_of(call.name, existing_member)
            if call.staging and call.may_overwrite:
                return changes.CopyResource(source, target, locks=locks, staging=call.staging)
            return changes.CopyResource(source, target, overwrite=overwrite, locks=locks, mtime_ns=call.mtime_ns)
        case wire.Patch():
            return changes.Patch(place, locks, call.properties, call.mtime_ns)
        case wire.Refresh():
            return Refresh(place_of(call.name, any_entry), locks, call.timeout_s)
    assert isinstance(call, wire.Unlock)
    return Unlock(place_of(call.name, any_entry), locks, call.token, who)
