"""Execute export operations (wire/exports.py): on the event loop if they cannot block, otherwise in a thread."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from dfslib.errors import NotSupported
from dfslib.export.folder import Folder, ignores_case
from dfslib.export.locks import Locks
from dfslib.export.services import Export, Services
from dfslib.model import InodeId, User
from dfslib.transfer.whole_files import in_thread
from dfslib.wire import exports as wire

_Work = (
    wire.Stat | wire.ReadDirectory | wire.Open | wire.Seek | wire.GetXattrs | wire.GetSpace | wire.Locking | wire.Change
)


class Caller(NamedTuple):
    """The client that requested an export operation: its user, file locks and change notifications.

    `locks` is None if the client cannot lock files. `watch` subscribes it to a directory's changes (`Watches.watch`),
    or is None if it gets no change notifications.
    """

    user: User | None
    locks: Locks | None = None
    watch: Callable[[int, InodeId], bool] | None = None


def answer_from_memory(
    services: Services, export: Export, operation: wire.Operation, user: User | None
) -> wire.Result | None:
    """Execute a read from cached data, or return None if it might block on the disk. Raises DfsError."""
    if isinstance(operation, wire.Read | wire.ReadShort):
        data = services.reading.from_memory(export.folder, operation, user)
        return None if data is None else _read(operation, data)
    if isinstance(operation, wire.Stat) and user is None:
        known = export.folder.stat_from_memory(operation.path, follow=operation.follow)
        return None if known is None else wire.Found(known)
    if isinstance(operation, wire.Open) and user is None:
        return services.reading.content_from_memory(export.folder, operation)
    return None


async def answer(services: Services, export: Export, ask: wire.Ask, caller: Caller) -> wire.Result:
    """Execute an operation and return its result. Raises DfsError."""
    known = answer_from_memory(services, export, ask.operation, caller.user)
    return await answer_from_disk(services, export, ask, caller) if known is None else known


async def answer_from_disk(services: Services, export: Export, ask: wire.Ask, caller: Caller) -> wire.Result:
    """Execute an operation in a thread. A retried change is applied only once. Raises DfsError."""
    operation, user = ask.operation, caller.user
    if isinstance(operation, wire.Read | wire.ReadShort):
        return _read(operation, await services.reading.read(export.folder, operation, user))
    work = partial(_run, export, operation, caller)

    async def run() -> wire.Result:
        return await in_thread(services.pool, work)

    is_remembered = export.changes is not None and isinstance(operation, wire.Change | wire.Locking)
    return await services.deduplicator.run(export.name_of(ask.request, user) if is_remembered else "", run)


def _read(operation: wire.Read | wire.ReadShort, data: list[bytes]) -> wire.Result:
    return wire.Data(data[0]) if isinstance(operation, wire.Read) else wire.Pieces(data)


def _run(export: Export, operation: _Work, caller: Caller) -> wire.Result:
    folder, (user, locks, _) = export.folder, caller
    match operation:
        case wire.Stat():
            return wire.Found(folder.stat(operation.path, user, follow=operation.follow))
        case wire.ReadDirectory():
            return _list(folder, operation, caller)
        case wire.Open():
            return wire.ExportContent(*folder.content(operation.path, min(operation.most, wire.SHORT_MAX), user))
        case wire.Seek():
            return wire.Position(
                folder.seek(operation.path, operation.version, operation.start, user, hole=operation.hole)
            )
        case wire.GetXattrs():
            return wire.Xattrs(folder.xattrs(operation.path, user, follow=operation.follow))
        case wire.GetSpace():
            return folder.space()
        case wire.SetLock() | wire.Unlock() | wire.GetLock():
            if locks is None or export.changes is None:  # a read-only client must not be able to block local programs
                raise NotSupported("cannot lock this file: locks on an export need write access to it")
            return locks.run(export.changes, operation, user)
        case wire.Sync() if export.changes is None:  # a read-only client has nothing to sync
            return wire.Done()
        case _:
            return export.require_changes().run(operation, user)


def _list(folder: Folder, operation: wire.ReadDirectory, caller: Caller) -> wire.Entries:
    with folder.listed(operation.path, caller.user) as directory:
        number = folder.attr_of(directory).ino if operation.path else folder.ino
        # Watch before reading, so that no change is missed.
        can_be_watched = folder.is_local and not ignores_case(directory)
        is_watched = can_be_watched and caller.watch is not None and caller.watch(directory, number)
        entries, more = folder.entries_in(directory, operation.after, min(operation.limit, wire.ENTRIES_MAX))
        return wire.Entries(entries, more, number, is_watched)
