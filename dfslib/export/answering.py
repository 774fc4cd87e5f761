"""Execute export operations (wire/exports.py): on the event loop if they cannot block, otherwise in a thread."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from dfslib.datanode.web.whole_files import in_thread
from dfslib.errors import NotSupported
from dfslib.export.folder import Folder, ignores_case
from dfslib.export.locks import Locks
from dfslib.export.services import Export, Services
from dfslib.model import InodeId, User
from dfslib.wire import exports as wire

_Work = (
    wire.Stat | wire.ReadDirectory | wire.Open | wire.Seek | wire.GetXattrs | wire.GetSpace | wire.Locking | wire.Change
)


class Asker(NamedTuple):
    """The client of an operation.

    `locks` holds its locks, or is None if it cannot lock. `watch` is as `Watches.watch`, or None if the client gets no
    change notifications.
    """

    user: User | None
    locks: Locks | None = None
    watch: Callable[[int, InodeId], bool] | None = None


def answer_from_memory(
    services: Services, export: Export, asked: wire.Operation, user: User | None
) -> wire.Result | None:
    """Execute a read from cached data, or return None if it might block on the disk. Raises DfsError."""
    if isinstance(asked, wire.Read | wire.ReadShort):
        data = services.reading.from_memory(export.folder, asked, user)
        return None if data is None else _read(asked, data)
    if isinstance(asked, wire.Stat) and user is None:
        known = export.folder.stat_from_memory(asked.path, follow=asked.follow)
        return None if known is None else wire.Found(known)
    if isinstance(asked, wire.Open) and user is None:
        return services.reading.content_from_memory(export.folder, asked)
    return None


async def answer(services: Services, export: Export, ask: wire.Ask, asker: Asker) -> wire.Result:
    """Execute an operation and return its result. Raises DfsError."""
    known = answer_from_memory(services, export, ask.operation, asker.user)
    return await answer_from_disk(services, export, ask, asker) if known is None else known


async def answer_from_disk(services: Services, export: Export, ask: wire.Ask, asker: Asker) -> wire.Result:
    """Execute an operation in a thread. A retried change is applied only once. Raises DfsError."""
    asked, user = ask.operation, asker.user
    if isinstance(asked, wire.Read | wire.ReadShort):
        return _read(asked, await services.reading.read(export.folder, asked, user))
    work = partial(_run, export, asked, asker)

    async def run() -> wire.Result:
        return await in_thread(services.pool, work)

    is_remembered = export.changes is not None and isinstance(asked, wire.Change | wire.Locking)
    return await services.once.run(export.name_of(ask.request, user) if is_remembered else "", run)


def _read(asked: wire.Read | wire.ReadShort, data: list[bytes]) -> wire.Result:
    return wire.Data(data[0]) if isinstance(asked, wire.Read) else wire.Pieces(data)


def _run(export: Export, asked: _Work, asker: Asker) -> wire.Result:
    folder, (user, locks, _) = export.folder, asker
    match asked:
        case wire.Stat():
            return wire.Found(folder.stat(asked.path, user, follow=asked.follow))
        case wire.ReadDirectory():
            return _list(folder, asked, asker)
        case wire.Open():
            return wire.ExportContent(*folder.content(asked.path, min(asked.most, wire.SHORT_MAX), user))
        case wire.Seek():
            return wire.Position(folder.seek(asked.path, asked.version, asked.start, user, hole=asked.hole))
        case wire.GetXattrs():
            return wire.Xattrs(folder.xattrs(asked.path, user, follow=asked.follow))
        case wire.GetSpace():
            return folder.space()
        case wire.SetLock() | wire.Unlock() | wire.GetLock():
            if locks is None or export.changes is None:  # a read-only client must not be able to block local programs
                raise NotSupported("cannot lock this file: locks on an export need write access to it")
            return locks.run(export.changes, asked, user)
        case wire.Sync() if export.changes is None:  # a read-only client has nothing to sync
            return wire.Done()
        case _:
            return export.require_changes().run(asked, user)


def _list(folder: Folder, asked: wire.ReadDirectory, asker: Asker) -> wire.Entries:
    with folder.listed(asked.path, asker.user) as directory:
        number = folder.attr_of(directory).ino if asked.path else folder.ino
        # Watch before reading, so that no change is missed.
        can_be_watched = folder.is_local and not ignores_case(directory)
        is_watched = can_be_watched and asker.watch is not None and asker.watch(directory, number)
        entries, more = folder.entries_in(directory, asked.after, min(asked.limit, wire.ENTRIES_MAX))
        return wire.Entries(entries, more, number, is_watched)
