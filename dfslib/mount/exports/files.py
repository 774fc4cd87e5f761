"""File system operations on exported files, each forwarded to the exporter.

Programs on the exporter's machine can change anything at any time. Names and attributes are cached for a limited time
(name_cache.py), and content is validated at open. Written data has reached the exporter when write(2) returns, and its
disk when fsync(2) does.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Final, TypeVar

from msgspec.structs import replace

from dfslib.errors import (
    AccessDenied,
    Exists,
    InputOutput,
    InvalidArgument,
    NoAttribute,
    NotFound,
    NotSupported,
    Stale,
)
from dfslib.model import FIRST_EXPORT_INODE, Attr, Buffer, Entry, FileType, InodeId
from dfslib.mount.exports.connection import ExporterConnection
from dfslib.mount.exports.kernel_cache import ExportedKernelCache
from dfslib.mount.exports.locks import ExporterLocks, unless_too_late
from dfslib.mount.exports.name_cache import CachedName, Dropped, NameCache
from dfslib.mount.exports.open_file import OpenFile, OpenFiles
from dfslib.mount.exports.places import ExportedInode, InodeTable
from dfslib.mount.exports.reading import Reading
from dfslib.runtime.clocks import Clock
from dfslib.runtime.tasks import Tasks
from dfslib.runtime.tls import ClientTls
from dfslib.transfer.peer_session import open_peer_session
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.cache.open_directories import OpenDirectories, OpenDirectory
from dfslib.vfs.capabilities import may_open
from dfslib.vfs.filesystem import (
    AttrUpdate,
    Caller,
    DirectoryEntry,
    Handle,
    Lock,
    LockOwner,
    Notifier,
    Opened,
    ReadDone,
    Space,
)
from dfslib.vfs.locks import wal_index
from dfslib.vfs.locks.held import Holder
from dfslib.wire import exports as wire

_SEEK_HOLE: Final = 4
_ATTEMPTS: Final = 10
"""Attempts for a read whose file keeps changing, or a create whose file keeps being removed."""
_HIDDEN: Final = b".dfs-removed-"
_CREATE, _REPLACE = 1, 2
_KINDS: Final = {0: FileType.FILE, stat.S_IFREG: FileType.FILE, stat.S_IFIFO: FileType.FIFO}
_SERIALIZED: Final = (wire.SetAttr, wire.Write, wire.SetXattr)
"""Operations that wait for the inode's change lock, during which the file's path may change."""
R = TypeVar("R", bound=wire.Result)


class ExportedFiles:
    """The exported files of one mount. Their inode and handle numbers start at `FIRST_EXPORT_INODE`."""

    def __init__(
        self,
        address: Callable[[InodeId], Awaitable[str]],
        clock: Clock,
        chance: Random,
        *,
        uses_pages: bool,
    ) -> None:
        """Create and close this on the event loop.

        `address` returns the URL of the exporter, given the inode of the export's directory. For `uses_pages`, see
        `TreeWithExports`.
        """
        self._address = address
        self._uses_pages = uses_pages
        self._clock = clock
        self._chance = chance
        self._tasks = Tasks()
        self._session = open_peer_session(tls=ClientTls.of_environment())
        self._connections: dict[InodeId, ExporterConnection] = {}
        self._kernel = ExportedKernelCache(self._tasks)
        self._inodes = InodeTable(chance, self._kernel.knows)
        self._files = OpenFiles(lambda place: self._connection(place.root).locks.is_locked(place), clock)
        self._name_cache = NameCache(clock, self._dropped)
        self._directories = OpenDirectories()
        self._leases = LeaseTable(InodeCache())
        """Only counts this mount's changes, for open directories: exports have no leases."""

    async def close(self) -> None:
        for connection in list(self._connections.values()):
            await connection.close()
        await self._tasks.close()
        await self._session.close()

    def attach(self, notifier: Notifier) -> None:
        self._kernel.attach(notifier)

    def _dropped(self, names: Sequence[Dropped]) -> None:
        """Expire these names in the kernel."""
        for dropped in names:
            if (place := self._inodes.find(dropped.ino)) is not None:
                place.until_s = 0
        self._kernel.expire(names)

    def find(self, ino: InodeId) -> ExportedInode | None:
        return self._inodes.find(ino)

    def place(self, ino: InodeId) -> ExportedInode:
        """Return the record of an inode. Raises Stale if it is unknown."""
        return self._inodes.get(ino)

    def cache_s(self, ino: InodeId) -> float:
        """Return how long the kernel may cache the inode.

        The result is 0 in a directory with locked files: a lock holder must see what earlier holders did, also to the
        names next to the file.
        """
        place = self._inodes.find(ino)
        if place is None or place.parent is None or self._name_cache.has_locks(place.parent):
            return 0
        left_s = max(0.0, place.until_s - self._clock.monotonic_s())
        return left_s if self._kernel.can_expire else min(left_s, wire.CACHED_S)

    def forget(self, ino: InodeId) -> None:
        self._inodes.forget(ino)

    def _connection(self, root: InodeId) -> ExporterConnection:
        connection = self._connections.get(root)
        if connection is None:
            connection = self._connections[root] = ExporterConnection(
                lambda: self._address(root),
                self._session,
                self._tasks,
                self._chance,
                self._clock,
                partial(self._lose, root),
                partial(self._changed, root),
                partial(self._drop_contents, root),
            )
        return connection

    def _changed(self, root: InodeId, changed: wire.Changed) -> None:
        self._name_cache.changed(root, changed.directory, changed.names)

    def _drop_contents(self, root: InodeId) -> None:
        """Drop the cached data of an export's open files, so that the next read needs the exporter's permission."""
        files = [file for file in self._files if file.place.root == root]
        for file in files:
            file.reading.forget()
        self._tasks.spawn(self._kernel.drop_pages({file.place.ino for file in files}), "pages of exports")

    async def _ask(
        self,
        place: ExportedInode,
        operation: wire.Operation,
        kind: type[R],
        require: Callable[[], object] = lambda: None,
    ) -> R:
        """Send an operation to the exporter and check the type of its result.

        `place` is the inode concerned or, for an operation on a name, its directory. It may be renamed meanwhile.
        """
        is_of_itself = getattr(operation, "path", None) == place.path or isinstance(operation, _SERIALIZED)
        try:
            found = await self._connection(place.root).ask(operation, require)
        except Stale:
            self._name_cache.invalidate_path(place)
            raise
        except NotFound:
            if is_of_itself:  # the kernel's dentry is stale, so make it look the name up again
                self._name_cache.invalidate_path(place)
                raise Stale from None
            raise
        if not isinstance(found, kind):
            raise InputOutput("the exporter sent an unexpected reply")
        return found

    async def _change(
        self, place: ExportedInode, operation: wire.Change, kind: type[R], require: Callable[[], object] = lambda: None
    ) -> R:
        self._leases.changes += 1
        try:
            return await self._ask(place, operation, kind, require)
        finally:
            self._leases.changes += 1
            self._name_cache.forget()

    async def _change_file(
        self, place: ExportedInode, operation: wire.Change, require: Callable[[], object] = lambda: None
    ) -> wire.Found:
        """Send a change that gives the file a new version, and record that version."""
        async with place.change_lock:
            found = await self._change(place, operation, wire.Found, require)
            if found.attr.ino == place.remote_ino:
                place.changed(found.before, found.attr.version)
        return found

    async def _change_name(
        self, parent: ExportedInode, operation: wire.Link | wire.Rename, to: ExportedInode, name: bytes
    ) -> Attr:
        """Link or rename a file to `name` in the directory `to`. Its version changes, but its content does not."""
        found = await self._change(parent, operation, wire.Found)
        attr = self._enter(to, name, found.attr)
        if (place := self._inodes.get(attr.ino)).version == found.before:
            place.version = attr.version
        return attr

    # -------------------------------------------------------------------------------------- names, attributes

    def find_name(self, parent: ExportedInode, name: bytes) -> Attr | None:
        """Return the cached attributes of a name, or None if there are no valid ones."""
        if (cached := self._name_cache.find(parent, name)) is None:
            return None
        parent.asked = name
        return self._from_cache(parent, name, cached, cached.until_s)

    def is_missing(self, parent: ExportedInode, name: bytes) -> bool:
        return self._name_cache.is_missing(parent, name)

    def find_attr(self, place: ExportedInode, ino: InodeId) -> Attr | None:
        if (
            place.parent is None
            or (cached := self._name_cache.find(place.parent, place.name)) is None
            or cached.attr.ino != ino
        ):
            return None
        return self._from_cache(place.parent, place.name, cached, cached.until_s)

    def _from_cache(self, parent: ExportedInode, name: bytes, cached: CachedName, until_s: float) -> Attr:
        place = self._inodes.find(cached.attr.ino)
        if place is None or place.parent is not parent or place.name != name:
            return self._inodes.enter(parent, name, replace(cached.attr, ino=cached.remote_ino), until_s)
        place.until_s, place.shown = until_s, place.shown or cached.attr.version
        return cached.attr

    async def lookup(self, parent: ExportedInode, name: bytes) -> Attr:
        before, ahead = parent.asked, self._name_cache.ahead(parent, name)
        parent.asked = name
        if ahead:
            with suppress(AccessDenied, Stale):  # a directory may allow lookups but not listing
                entries, _ = await self._list(parent, before, ahead)
                if (found := next((entry.attr for entry in entries if entry.name == name), None)) is not None:
                    return found
        answer = await self._ask(parent, wire.Stat(parent.beneath(name)), wire.Found)
        return self._enter(parent, name, answer.attr)

    def _enter(self, parent: ExportedInode, name: bytes, attr: Attr) -> Attr:
        """Record the attributes that the exporter has just returned for a name."""
        found = self._inodes.enter(parent, name, attr, self._clock.monotonic_s() + wire.CACHED_S)
        self._name_cache.validate(parent, name, found)
        return found

    async def _list(self, directory: ExportedInode, after: bytes, limit: int) -> tuple[list[Entry], bool]:
        """Fetch up to `limit` entries after the name `after`. Also return whether there are more."""
        with self._name_cache.listing(directory) as listing:
            operation = wire.ReadDirectory(directory.path, after, min(limit, wire.ENTRIES_MAX))
            found = await self._ask(directory, operation, wire.Entries)
            if found.directory != directory.remote_ino:
                self._name_cache.invalidate_path(directory)
                raise Stale
            wire.require_listing(found.entries, after)
            cached = []
            for entry in found.entries:
                until_s, generation = listing.validity(entry, is_watched=found.is_watched)
                attr = self._inodes.enter(directory, entry.name, entry.attr, until_s)
                cached.append(CachedName(attr, entry.attr.ino, until_s, generation))
            self._name_cache.add(directory, after, found, cached, listing)
        return [Entry(entry.name, one.attr) for entry, one in zip(found.entries, cached, strict=True)], found.more

    def _listed(self, directory: ExportedInode, after: bytes, limit: int) -> tuple[list[Entry], bool] | None:
        """Like `_list`, but from the cache. Return None on a miss."""
        if (known := self._name_cache.entries(directory, after, limit)) is None:
            return None
        found, more = known
        return [
            Entry(name, self._from_cache(directory, name, cached, cached.until_s if is_valid else 0))
            for name, cached, is_valid in found
        ], more

    async def getattr(self, place: ExportedInode) -> Attr:
        found = await self._ask(place, wire.Stat(place.path), wire.Found)
        return self._again(place, found.attr)

    def _again(self, place: ExportedInode, attr: Attr) -> Attr:
        """Record fresh attributes of a known inode. Raises Stale if its name now refers to another file."""
        if place.parent is None or not self._inodes.is_same(place, attr):
            self._name_cache.invalidate_path(place)
            raise Stale
        return self._enter(place.parent, place.name, attr)

    async def setattr(self, place: ExportedInode, update: AttrUpdate, *, is_open: bool = False) -> Attr:
        now_ns = self._clock.wall_ns()
        operation = wire.SetAttr(
            place.path,
            follow=False,
            mode=update.mode,
            uid=update.uid,
            gid=update.gid,
            atime_ns=now_ns if update.now_atime else update.atime_ns,
            mtime_ns=now_ns if update.now_mtime else update.mtime_ns,
            size=update.size,
            ino=place.remote_ino if is_open else 0,
            meant=place.expected_ino,
        )
        attr = (await self._change_file(place, operation)).attr
        place.truncations += update.size is not None
        return self._again(place, attr)

    async def readlink(self, place: ExportedInode) -> bytes:
        return (await self.getattr(place)).target

    async def make(
        self, caller: Caller, parent: ExportedInode, name: bytes, kind: FileType, mode: int, target: bytes
    ) -> Attr:
        operation = wire.Create(
            parent.beneath(name), kind, mode, caller.uid, caller.gid, target, within=parent.expected_ino
        )
        found = await self._change(parent, operation, wire.Found)
        return self._enter(parent, name, found.attr)

    async def mknod(self, caller: Caller, parent: ExportedInode, name: bytes, mode: int) -> Attr:
        kind = _KINDS.get(stat.S_IFMT(mode))
        if kind is None:
            raise NotSupported("cannot create a device or socket in an export")
        return await self.make(caller, parent, name, kind, stat.S_IMODE(mode), b"")

    async def link(self, place: ExportedInode, parent: ExportedInode, name: bytes) -> Attr:
        old_parent, old_name = place.parent, place.name
        operation = wire.Link(place.path, parent.beneath(name), place.expected_ino, parent.expected_ino)
        attr = await self._change_name(parent, operation, parent, name)
        if old_parent is not None:  # the exporter reports only the new name
            self._name_cache.changed(place.root, old_parent.remote_ino, [old_name])
        return attr

    async def remove(self, parent: ExportedInode, name: bytes, what: wire.Removal) -> None:
        """Remove a name. As in NFS, a file that is open on this mount gets a hidden name until it is closed."""
        if any(file.place.parent is parent and file.place.name == name for file in self._files):
            hidden = _HIDDEN + self._chance.randbytes(8).hex().encode()
            renaming = wire.Rename(
                parent.beneath(name), parent.beneath(hidden), noreplace=True, within=parent.expected_ino
            )
            place = self._inodes.get((await self._change_name(parent, renaming, parent, hidden)).ino)
            place.hidden.append((parent, hidden))
            await self._remove_closed(place)
        else:
            await self._change(parent, wire.Remove(parent.beneath(name), what, parent.expected_ino), wire.Done)

    async def _remove_closed(self, place: ExportedInode) -> None:
        while place.hidden and not place.opened:
            parent, name = place.hidden.pop()
            with suppress(NotFound, Stale):
                await self._change(parent, wire.Remove(parent.beneath(name), wire.Removal.FILE), wire.Done)

    async def rename(
        self, parent: ExportedInode, name: bytes, new_parent: ExportedInode, new_name: bytes, flags: int
    ) -> None:
        if flags & ~1:  # RENAME_NOREPLACE
            raise InvalidArgument("exports support no rename flag except RENAME_NOREPLACE")
        old, new = parent.beneath(name), new_parent.beneath(new_name)
        operation = wire.Rename(
            old, new, noreplace=bool(flags), within=parent.expected_ino, to_within=new_parent.expected_ino
        )
        await self._change_name(parent, operation, new_parent, new_name)

    # ------------------------------------------------------------------------------------------------- files

    async def create(
        self, caller: Caller, parent: ExportedInode, name: bytes, mode: int, flags: int
    ) -> tuple[Attr, Opened]:
        for _ in range(_ATTEMPTS):
            attr = self._enter(parent, name, await self._make_or_find(caller, parent, name, mode, flags))
            place = self._inodes.get(attr.ino)
            with suppress(Stale):  # removed before it could be truncated
                if flags & os.O_TRUNC and attr.size:
                    attr = await self.setattr(place, AttrUpdate(size=0))
                return attr, self._open(place, attr, flags)
        raise Stale

    async def _make_or_find(self, caller: Caller, parent: ExportedInode, name: bytes, mode: int, flags: int) -> Attr:
        operation = wire.Create(
            parent.beneath(name), FileType.FILE, stat.S_IMODE(mode), caller.uid, caller.gid,
            exclusive=True, within=parent.expected_ino,
        )  # fmt: skip
        try:
            found = await self._change(parent, operation, wire.Found)
        except Exists:
            if flags & os.O_EXCL:
                raise
            found = await self._change(parent, replace(operation, exclusive=False), wire.Found)
            if not may_open(caller, found.attr, flags):
                raise Stale from None  # the kernel repeats the lookup and checks permissions
        return found.attr

    async def open(self, place: ExportedInode, flags: int) -> Opened:
        """Open a file. A read-only open of a small file also fetches its content, unless the kernel may have it."""
        if flags & os.O_TRUNC:
            return self._open(place, await self.setattr(place, AttrUpdate(size=0)), flags)
        shown, truncations = place.shown, place.truncations
        if flags & os.O_ACCMODE == os.O_RDONLY:
            wanted = 0 if self._keeps_pages(place) else wire.SHORT_MAX
            found = await self._ask(place, wire.Open(place.path, wanted), wire.ExportContent)
        else:  # fail now if the file is not writable
            opening = wire.SetAttr(place.path, follow=False, opens=True)
            found = wire.ExportContent((await self._change_file(place, opening)).attr)
        attr = self._again(place, found.attr)
        # no await before this: a local write would look like another client's
        opened = self._open(place, attr, flags, found.data)
        if attr.version != shown:
            try:
                await self._kernel.before_open(place, attr, truncations)
            except asyncio.CancelledError:
                await self.release(opened.handle)
                raise
        return opened

    def _keeps_pages(self, place: ExportedInode) -> bool:
        return self._uses_pages and place.has_pages

    def _open(self, place: ExportedInode, attr: Attr, flags: int, content: bytes | None = None) -> Opened:
        """Create the handle of an opened file. `content` is its whole content, if known."""

        async def fetch(start: int, end: int) -> bytes:
            operation = wire.Read(place.path, file.version, start, end)
            return (await self._ask(place, operation, wire.Data)).data[: end - start]

        place.found(attr.version)
        is_same = self._keeps_pages(place)
        # All handles of a file share one page cache, so a reader of the old content would continue in the new one.
        direct = not self._uses_pages or self._files.are_behind(place)
        shares_pages = not direct and flags & os.O_ACCMODE != os.O_WRONLY
        place.is_read |= is_same and shares_pages and place.is_written
        # The kernel may split a cached write into two requests, and another client's append could come between them.
        direct |= flags & (os.O_ACCMODE | os.O_APPEND) == os.O_WRONLY | os.O_APPEND
        syncs_writes = direct and bool(flags & os.O_DSYNC)  # which O_SYNC includes
        file = OpenFile(place, Reading(fetch, attr.size, content), shares_pages=shares_pages, syncs_writes=syncs_writes)
        return Opened(self._files.add(file), keep_cache=is_same, direct=direct)

    async def read(self, handle: Handle, offset: int, size: int) -> bytes:
        """Read from an open file.

        Raises Stale if another client has changed the file since the first read. Programs that lock the file are
        exempt, because they handle consistency themselves.
        """
        file = self._files.get(handle)
        file.require_usable()
        for _ in range(_ATTEMPTS):
            if self._files.is_behind(file):
                raise Stale("the file has changed since it was opened")
            file.catch_up()
            version = file.version
            try:
                data = await file.reading.read(offset, size)
            except Stale:
                if version == file.place.version:
                    await self._renew(file.place)
            else:
                file.note_read(data)
                return data
        raise Stale

    def begin_read(self, handle: Handle, offset: int, size: int, done: ReadDone) -> bool:
        """Implement `FileSystem.begin_read` for cached data and small random reads."""
        file = self._files.find(handle)
        if file is None or file.has_lost or self._files.is_behind(file):
            return False
        file.catch_up()
        if (data := file.reading.cached_data(offset, size)) is not None:
            file.note_read(data)
            done(data)
            return True
        if file.reading.is_sequential(offset) or size > wire.SHORT_MAX:
            return False
        file.reading.expect(offset + size)
        place, version = file.place, file.version

        def answered(data: bytes | None) -> None:
            if data is None or version != place.version or len(data) > size:
                done(None)
            else:
                file.note_read(data)
                done(data)

        short_reads = self._connection(place.root).short_reads
        short_reads.begin(place.path, version, offset, offset + size, answered)
        return True

    async def write(self, handle: Handle, offset: int, data: Buffer, *, append: bool) -> int:
        file = self._files.get(handle)
        place = file.place
        file.note_use()
        operation = wire.Write(place.path, place.remote_ino, None if append else offset, bytes(data))
        found = await self._change_file(place, operation, file.require_usable)
        file.unsynced.written(found.verifier)
        place.is_written = True
        if file.syncs_writes:
            await self.fsync(handle)
        return len(data)

    async def fsync(self, handle: Handle) -> None:
        file = self._files.get(handle)
        place, writes = file.place, file.unsynced.writes
        done = await self._ask(place, wire.Sync(place.path, place.expected_ino), wire.Done)
        file.unsynced.synced(done.verifier, writes)
        file.report_losses()

    async def release(self, handle: Handle) -> None:
        file = self._files.get(handle)
        self._files.remove(handle)
        await self._locks(file).closed(handle)
        await self._remove_closed(file.place)

    def begin_release(self, handle: Handle) -> bool:
        """Implement `FileSystem.begin_release`."""
        file = self._files.find(handle)
        if file is None or file.place.hidden or self._locks(file).were_asked_for(handle):
            return False
        self._files.remove(handle)
        return True

    async def seek(self, handle: Handle, offset: int, whence: int) -> int:
        file = self._files.get(handle)
        operation = wire.Seek(file.place.path, file.place.version, offset, hole=whence == _SEEK_HOLE)
        return (await self._ask(file.place, operation, wire.Position)).offset

    # ------------------------------------------------------------------------------------------------- locks

    def _locks(self, file: OpenFile) -> ExporterLocks:
        return self._connection(file.place.root).locks

    async def get_lock(self, handle: Handle, owner: LockOwner, lock: Lock) -> Lock | None:
        file = self._files.get(handle)
        file.require_usable()
        locks, place = self._locks(file), file.place
        attaches = wal_index.is_attach_lock(lock) and wal_index.is_index([place.name], 0) and not locks.is_locked(place)
        found = await locks.get(place, owner, lock)
        if found is not None and attaches and not locks.is_locked(place):
            raise InputOutput(wal_index.IN_USE)
        return found

    async def set_lock(self, handle: Handle, owner: LockOwner, lock: Lock, *, flock: bool, wait: bool) -> None:
        """Set or release a lock. Once it is granted, the program sees the current file and the names next to it."""
        file = self._files.get(handle)
        file.require_usable()
        holder, granted = (
            Holder(file.place.remote_ino, owner, flock),
            partial(self._granted, file, file.place.truncations),
        )
        await self._locks(file).set(file.place, handle, holder, lock, granted, wait=wait)

    async def _granted(self, file: OpenFile, truncations: int, attr: Attr) -> None:
        """Refresh the caches after a lock is granted.

        `truncations` is the inode's count from before the lock request. If it has changed, `attr` may be outdated.
        """
        place = file.place
        if (directory := place.parent) is None:
            return
        is_first = not self._name_cache.has_locks(directory)
        self._files.locked(file, directory)
        if is_first:
            self._name_cache.changed(place.root, directory.remote_ino, None)
        if is_first or attr.version != place.version or truncations != place.truncations:
            attr = await unless_too_late(self._renew(place))
        if self._uses_pages and (is_first or place.cached != place.contents):
            await self._kernel.before_lock(place, attr)

    async def _renew(self, place: ExportedInode) -> Attr:
        """Fetch the file's attributes after this mount's pending changes. Raises Stale if its name was reused."""
        async with place.change_lock:
            attr = await self.getattr(place)
            place.found(attr.version)
        return attr

    def try_flush(self, handle: Handle, owner: LockOwner) -> bool:
        file = self._files.get(handle)
        return not self._locks(file).holds(file.place, owner)

    async def flush(self, handle: Handle, owner: LockOwner) -> None:
        file = self._files.get(handle)
        await self._locks(file).flushed(file.place, owner)

    def _lose(self, root: InodeId, numbers: set[InodeId]) -> None:
        for file in self._files:
            if file.place.root == root and file.place.remote_ino in numbers:
                file.has_lost = True

    # ------------------------------------------------------------------------------------------- directories

    async def opendir(self, place: ExportedInode, ino: InodeId) -> Opened:
        async def fetch(_: InodeId, after: bytes, limit: int) -> tuple[list[Entry], bool]:
            return self._listed(place, after, limit) or await self._list(place, after, limit)

        directory = OpenDirectory(ino, fetch, self._leases)
        await directory.begin()
        return Opened(Handle(FIRST_EXPORT_INODE | self._directories.add(directory)))

    async def readdir(
        self, handle: Handle, cookie: int, own: Callable[[InodeId], Awaitable[Attr]]
    ) -> list[DirectoryEntry]:
        """Return the entries from `cookie` on. `own` returns the attributes of the directory itself."""
        directory = self._directories.get(Handle(handle ^ FIRST_EXPORT_INODE))
        attr = await own(directory.ino) if cookie < 2 else Attr(directory.ino, FileType.DIRECTORY, 0o755)
        return await directory.read(cookie, attr)

    def releasedir(self, handle: Handle) -> None:
        self._directories.remove(Handle(handle ^ FIRST_EXPORT_INODE))

    async def statfs(self, place: ExportedInode) -> Space:
        found = await self._ask(place, wire.GetSpace(), wire.Space)
        return Space(found.total, found.free, found.available, found.files - found.files_free, found.files_free)

    # ------------------------------------------------------------------------------------ extended attributes

    async def xattrs(self, place: ExportedInode) -> dict[bytes, bytes]:
        return (await self._ask(place, wire.GetXattrs(place.path), wire.Xattrs)).values

    async def getxattr(self, place: ExportedInode, name: bytes) -> bytes:
        if not name.startswith(b"user."):  # saves a round trip at every write, and for each file that ls(1) shows
            raise NoAttribute
        if (value := (await self.xattrs(place)).get(name)) is None:
            raise NoAttribute
        return value

    async def setxattr(self, place: ExportedInode, name: bytes, value: bytes | None, flags: int) -> None:
        """Set an extended attribute, or remove it if `value` is None."""
        operation = wire.SetXattr(
            place.path, name, value, bool(flags & _CREATE), bool(flags & _REPLACE), place.expected_ino
        )
        await self._change_file(place, operation)
