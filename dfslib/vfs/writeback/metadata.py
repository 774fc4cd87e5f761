"""Metadata write-back: applies operations in leased directories locally, and flushes them to the namenode later.

The namespace rules run here on the leased state (leased_keys.py), so a result is the one that the namenode would
return. An operation that needs other state goes to the namenode, after the queued operations that it depends on.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, Final

from msgspec.structs import replace

from dfslib.errors import DfsError, InputOutput, NoSpace, NotFound, Unavailable
from dfslib.model import SNAPSHOTS, Attr, InodeId, is_in_snapshot
from dfslib.peer.session.client import Call, SessionClient
from dfslib.runtime.clocks import Clock
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Dentries, Name
from dfslib.vfs.cache.inodes import InodeCache
from dfslib.vfs.writeback.exclusive_leases import ExclusiveLeases
from dfslib.vfs.writeback.leased_keys import LeasedKeys, NotLeased
from dfslib.vfs.writeback.operation_queue import UNFLUSHED_MAX, Opens, OperationQueue, Rescue, Uploads
from dfslib.vfs.writeback.quota_shares import QuotaShares
from dfslib.vfs.writeback.small_files import SmallFiles
from dfslib.wire import session as wire
from dfslib.wire.answers import attrs_in
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.leases")

_WIDE: Final = (wire.Lookup, wire.ReadDirectory, wire.Rmdir, wire.Rename)
"""Requests that return or depend on more inodes than they name."""
_FILE_CHANGES: Final = (
    wire.SetAttr, wire.Write, wire.Commit, wire.Punch, wire.CopyRange, wire.SetXattr, wire.RemoveXattr,
)  # fmt: skip
"""Requests that change the inodes that they name."""
_CHANGES: Final = (*_FILE_CHANGES, wire.Create, wire.Link, wire.Unlink)
"""Requests that wait for all earlier changes to be flushed, as those in `_WIDE` do anyway."""
_INDEPENDENT: Final = (wire.Release, wire.Abandon, wire.GetSpace)
"""Requests that wait for no queued change of the inodes that they name."""
_NameChange = wire.Create | wire.Link | wire.Unlink | wire.Rmdir | wire.Rename


class MetadataWriteback:
    def __init__(
        self,
        session: SessionClient,
        clock: Clock,
        tasks: Tasks,
        opens: Opens,
        uploads: Uploads,
        forget: Callable[[InodeId], object],
        names: Dentries,
        mount: str,
        rescue: Rescue,
    ) -> None:
        self._session = session
        self._clock = clock
        self._unclaimed = opens.unclaimed
        self._keys = LeasedKeys(UNFLUSHED_MAX)
        self._contents = SmallFiles()
        self._steps = OperationQueue(session, tasks, uploads, opens, names, mount, rescue)
        self._directories = ExclusiveLeases(session, clock, tasks, self._keys, self._steps, forget)
        self.quotas: Final = QuotaShares()
        self.unflushed: Final = self._steps.growth
        self.unflushed_writes: Final = self._steps.unflushed_writes
        self.completed = 0
        """The number of operations applied locally."""
        self.release_directories: Final = self._directories.release_directories
        self.others_changed: Final = self._directories.others_changed
        self.downgrade_idle: Final = self._directories.downgrade_idle
        self.connected: Final = self._directories.connected
        self._handlers: dict[type, Callable[[Any], wire.Result]] = {
            wire.Lookup: self._look,
            wire.ReadDirectory: self._list,
            wire.GetAttr: self._get_attributes,
            wire.SetAttr: self._set_attributes,
            wire.Open: self._open,
            wire.Write: self._write_bytes,
            wire.Link: self._link,
            wire.Create: self._create,
            wire.Unlink: self._remove_or_rename,
            wire.Rmdir: self._remove_or_rename,
            wire.Rename: self._remove_or_rename,
        }
        """The local implementation of each operation. It raises NotLeased if the namenode must decide."""

    # Operations that go to the namenode.

    async def call(self, operation: wire.Operation, ask: Call, limit_s: float | None) -> wire.Result:
        """See `session.client.Writeback`."""
        if isinstance(operation, _NameChange):
            return await self._call_name_change(operation, ask, limit_s)
        if isinstance(operation, wire.Release):  # inodes that are cached under an exclusive lease keep their leases
            operation = replace(operation, inodes=self._directories.forgotten(operation.inodes))
        if isinstance(operation, wire.NoteAccess):
            return await self._note_access(operation, ask, limit_s)
        if isinstance(operation, wire.GetSpace) and operation.project:
            await self.until_created(operation.inode, limit_s)
        if isinstance(operation, _INDEPENDENT):
            return await ask(operation)
        if isinstance(operation, wire.Lookup) and self._keys.is_unknown(operation.parent, operation.name):
            return await self._look_up_unknown(operation, ask, limit_s)
        if isinstance(operation, wire.ReadDirectory) and (entries := await self._list_without_flush(operation, ask)):
            return entries
        if isinstance(operation, wire.SetAttr) and operation.size == 0:
            self._directories.rewriting(operation.ino)
        if self._directories.asking or self._steps:
            losses = self._steps.losses
            await self._flush_before(operation, limit_s)
            self._require_no_loss(operation, losses)
            if (answer := self.at_once(operation)) is not None:  # the queue was full, or the lease had expired
                return answer
        files = wire.named_in(operation) if isinstance(operation, _FILE_CHANGES) else []
        self._directories.begin_writing(files)
        try:
            if files and self._steps:  # more may have been queued for them meanwhile
                await self._flush_before(operation, limit_s)
            mark = self._steps.mark()
            answer = await self._ask_about(files, operation, ask)
        finally:
            self._directories.end_writing(files)
        if isinstance(operation, (wire.Write, wire.Commit)):
            self._steps.note_direct_write()
        for attr in attrs_in(answer):
            self._keys.learn_version(attr)
        if isinstance(answer, wire.Attributes) and self._steps.have_touched(answer.attr.ino, mark):
            with self._unclaimed.holding(operation.ino) if isinstance(operation, wire.Open) else nullcontext():
                return replace(answer, attr=await self._current_attr(answer.attr, ask, limit_s), extents=None)
        if isinstance(answer, wire.Attributes):
            if self._directories.is_quiet(answer.attr.ino):
                self._keys.learn(answer.attr)
            else:  # the order of the replies is unknown
                self._keys.forget(answer.attr.ino)
        if isinstance(operation, wire.SetXattr | wire.RemoveXattr):
            self._keys.forget(operation.ino)  # its ctime has changed
        return answer

    async def _call_name_change(self, operation: _NameChange, ask: Call, limit_s: float | None) -> wire.Result:
        """Apply it locally if a lease or a name is all that is missing, and otherwise at the namenode."""
        losses = self._steps.losses
        if not self._session.has_lease and self._keys.has_names(operation.parent):
            await ask(wire.RENEW)  # any answer renews the lease, and this one waits for no disk
            if (answer := self.at_once(operation)) is not None:
                return answer
        self._directories.expect(operation)
        self._directories.resume(self._leases_for(operation))
        if await self._prepare(operation, ask, limit_s):
            self._require_no_loss(operation, losses)
            if (answer := self.at_once(operation)) is not None:
                return answer
        if self._directories.asking or self._steps:
            await self._flush_before(operation, limit_s)
        self._require_no_loss(operation, losses)
        if (answer := self.at_once(operation)) is not None:  # the queue was full, or the lease had expired
            return answer
        return await self._change(operation, ask, limit_s)

    async def _ask_about(self, files: Sequence[InodeId], operation: wire.Operation, ask: Call) -> wire.Result:
        """Send a request that changes these files. If its outcome is unknown, stop treating them as private.

        A cancelled or timed-out change may still be applied. Later operations would then name an outdated version and
        be rejected.
        """
        try:
            return await ask(operation)
        except BaseException as error:
            if not isinstance(error, DfsError) or error.retryable:
                for ino in files:
                    self._keys.disown(ino)
                    self._keys.forget(ino)
            raise

    def _require_no_loss(self, operation: wire.Operation, losses: int) -> None:
        """Raise InputOutput if the operation may destroy data and a change was lost since `losses` was read."""
        if self._steps.losses != losses and _may_destroy(operation):
            raise InputOutput("an earlier change was lost, and may have been a copy of this file; see the mount's log")

    def _leases_for(self, operation: _NameChange) -> list[InodeId]:
        """Return the directories that must be held to apply it locally: the parents, and any that it moves or removes.

        If the namenode has to move one instead, the mount must first return every lease below the parents.
        """
        directories = _directories(operation)
        if isinstance(operation, wire.Rmdir | wire.Rename) and all(map(self._keys.has_names, directories)):
            with suppress(NotLeased):
                named = [self._keys.find(*name) for name in _names(operation)]
                directories += [ino for ino in named if ino is not None and self._keys.has_names(ino)]
        return directories

    async def _prepare(self, operation: _NameChange, ask: Call, limit_s: float | None) -> bool:
        """Try to get the leases and names needed to apply it locally. Return whether anything was waited for."""
        has_waited = await self._until_leased(self._leases_for(operation), limit_s)
        unknown = [one for one in _names(operation) if self._keys.is_unknown(*one)]
        for parent, name in unknown:
            with suppress(NotFound):
                await self._look_up_unknown(wire.Lookup(parent, name), ask, limit_s)
        return has_waited or bool(unknown)

    async def _list_without_flush(self, operation: wire.ReadDirectory, ask: Call) -> wire.Result | None:
        """List a directory without flushing first.

        Return None if a queued operation touches it or one of its entries. It must then be listed after a flush.
        """
        mark = self._steps.mark() - len(self._steps)
        if not self._steps or self._keys.has_names(operation.ino) or self._steps.have_touched(operation.ino, mark):
            return None
        answer = await ask(operation)
        assert isinstance(answer, wire.Entries)
        listed = (operation.ino, *(entry.attr.ino for entry in answer.entries))
        return None if any(self._steps.have_touched(ino, mark) for ino in listed) else answer

    async def _look_up_unknown(self, operation: wire.Lookup, ask: Call, limit_s: float | None) -> wire.Result:
        """Look up an uncached name of a leased directory at the namenode, and cache the result."""
        doubts, mark = self._directories.doubts, self._steps.mark()
        is_quiet = self._directories.is_quiet(operation.parent)

        def remember(attr: Attr | None) -> None:
            is_sure = is_quiet and doubts == self._directories.doubts
            if is_sure and self._keys.is_unknown(operation.parent, operation.name):
                self._keys.learn_name(operation.parent, operation.name, attr)
                self._directories.keep_small()

        try:
            answer = await ask(operation)
        except NotFound:
            remember(None)
            raise
        assert isinstance(answer, wire.Attributes)
        remember(None if is_in_snapshot(answer.attr.ino) else answer.attr)  # only stored entries are leased
        if self._steps.have_touched(answer.attr.ino, mark):  # it has another name, too
            return wire.Attributes(await self._current_attr(answer.attr, ask, limit_s))
        return answer

    async def _note_access(self, operation: wire.NoteAccess, ask: Call, limit_s: float | None) -> wire.Result:
        async with self._within(limit_s):
            await self._steps.until_flushed([ino for ino, _ in operation.times])
        answer = await ask(operation)
        for ino, atime_ns in operation.times:
            self._keys.accessed(ino, atime_ns)
        return answer

    async def _current_attr(self, attr: Attr, ask: Call, limit_s: float | None) -> Attr:
        """Return the current attributes of an inode that was changed locally during or just before a request."""
        if self._keys.has_names(attr.ino):  # a leased directory is current here
            with suppress(NotLeased):
                return self._keys.attr(attr.ino)
        self._keys.forget(attr.ino)
        async with self._within(limit_s):
            await self._steps.until_flushed([attr.ino])
        with suppress(NotFound):
            answer = await ask(wire.GetAttr(attr.ino))
            assert isinstance(answer, wire.Attributes)
            return answer.attr
        return attr

    async def _flush_before(self, operation: wire.Operation, limit_s: float | None) -> None:
        """Flush the operations that the request depends on; before a change, all earlier changes.

        Raises Unavailable, and NoSpace for a name change.
        """
        named = wire.named_in(operation)
        async with self._within(limit_s):
            await self._until_leased(named, None)
            # writes keep waiting, since their program may have closed the file
            fail_if_full = isinstance(operation, _NameChange)
            await self._steps.until_flushed(None if isinstance(operation, _WIDE) else named, fail_if_full=fail_if_full)
            if isinstance(operation, _CHANGES):  # otherwise it could survive a crash that loses earlier changes
                with suppress(NoSpace):  # the change may free space
                    await self._steps.until_changes_flushed()

    async def _until_leased(self, directories: Sequence[InodeId], limit_s: float | None) -> bool:
        """Wait for the lease requests in flight for these directories. Return whether there were any.

        Raises Unavailable after `limit_s`.
        """
        if asking := [task for ino in directories if (task := self._directories.asking.get(ino)) is not None]:
            async with self._within(limit_s):
                await asyncio.wait(asking)
        return bool(asking)

    async def _change(self, operation: _NameChange, ask: Call, limit_s: float | None) -> wire.Result:
        """Send a name change to the namenode. Nothing is applied locally in its directories meanwhile."""
        if isinstance(operation, wire.Link) and self._keys.is_private(operation.ino):  # the new name exposes it
            self._keys.disown(operation.ino)
        directories = _directories(operation)
        moves = isinstance(operation, wire.Rmdir | wire.Rename)
        is_known = False
        try:
            with self._directories.being_changed(directories, moves=moves):
                if self._steps:  # more may have been queued there meanwhile
                    await self._flush_before(operation, limit_s)
                if moves:
                    async with self._within(limit_s):
                        await self._directories.free_below(directories)
                answer = await ask(operation)
                is_known = self._mirror(operation, answer)
        except DfsError as error:
            is_known = not error.retryable  # it has changed nothing
            raise
        finally:
            given = [one for one in directories if self._keys.has_names(one)]
            if given and not is_known:
                self._directories.release(given)
        for one in directories:
            self._directories.want(one)
        if isinstance(answer, wire.Attributes) and answer.created and answer.attr.is_dir:
            self._directories.will_change(answer.attr.ino)
        return answer

    def _mirror(self, operation: _NameChange, answer: wire.Result) -> bool:
        """Mirror a name change made by the namenode in the leased state. Return False if that is impossible."""
        directories = [one for one in _directories(operation) if self._keys.has_names(one)]
        if not directories:
            return True
        if isinstance(operation, wire.Create):
            assert isinstance(answer, wire.Attributes)
            if not answer.created:
                return True
            self._keys.enter(operation.parent, operation.name, answer.attr)
            after, is_known = answer.directories, True
        elif isinstance(operation, wire.Unlink | wire.Rmdir):
            assert isinstance(answer, wire.Done)
            is_known = self._keys.is_unknown(operation.parent, operation.name)
            is_known |= self._keys.remove(operation.parent, operation.name)
            after = answer.directories
        else:
            return False
        for attr in after:
            self._keys.learn(attr)
        return is_known and {attr.ino for attr in after} >= set(directories)

    # Operations that are applied locally.

    async def until_flushed(self, ino: InodeId | None = None, limit_s: float | None = None) -> None:
        """Wait until all queued operations are flushed or lost. Raises Unavailable after `limit_s`.

        With `ino`, for an fsync, do not wait for opens and closes, and raise the error if a change of that inode was
        lost.
        """
        if self._steps:  # most fsyncs find none, and need no timer
            async with self._within(limit_s):
                await (self._steps.until_flushed() if ino is None else self._steps.until_changes_flushed())
        if ino is not None:
            self._steps.raise_lost(ino)

    async def until_created(self, ino: InodeId, limit_s: float | None) -> None:
        """Wait until the namenode knows the inode, and can check it against the token's scope. Raises Unavailable.

        `call` does this by itself. Use it before a request that is sent with `ask` or `begin`.
        """
        if self._steps and ino in self._steps.made():
            async with self._within(limit_s):
                await self._steps.until_flushed([ino])

    async def flush(self, limit_s: float) -> bool:
        """Return whether all changes made so far are flushed or lost within `limit_s`."""
        with suppress(TimeoutError, NoSpace):
            async with asyncio.timeout(limit_s):
                await self._steps.until_changes_flushed()
                return True
        return False

    @property
    def lost(self) -> int:
        """The number of files with a lost change that no program has learned of."""
        return self._steps.lost

    @property
    def losses(self) -> int:
        """The total number of lost operations."""
        return self._steps.losses

    @property
    def unflushed_opens(self) -> Mapping[InodeId, int]:
        """The net number of unflushed opens of each file. It is negative if closes prevail."""
        return self._steps.opens()

    def unflushed_files(self) -> set[InodeId]:
        """Return the inodes whose creation is not flushed yet."""
        return self._steps.made()

    async def keep_removed(self, call: Call) -> None:
        """During a recovery, open the files that queued operations unlink, so that the namenode keeps them for the
        flush.
        """
        for ino in self._steps.removed():
            with suppress(DfsError):  # its creation is not flushed yet, or it is a directory
                await call(wire.Open(ino))
                self._close(wire.Close(ino))

    async def close(self, limit_s: float) -> int:
        """Flush for up to `limit_s`. Return the number of unflushed operations plus files with unreported losses."""
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._steps.until_flushed()
        return len(self._steps) + self._steps.lost

    def at_once(self, operation: wire.Operation) -> wire.Result | None:
        """See `session.client.Writeback`."""
        if isinstance(operation, wire.Close):
            return self._close(operation)
        complete = self._handlers.get(type(operation))
        if complete is None or not self._session.has_lease or not self._steps.has_capacity:
            return None
        try:
            return complete(operation)
        except NotLeased:
            return None

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """See `session.client.Writeback`."""
        return self._keys.lacks(parent, name) and self._directories.is_quiet(parent) and self._session.has_lease

    def find_names(self, names: Sequence[Name], cache: InodeCache) -> list[InodeId | None] | None:
        """Return the inode of each name, or None unless all are leased and known.

        A large directory is leased without its entries. Those in `cache`, as from a listing, then need no lookup.
        """
        found = []
        for parent, name in names:
            if self._keys.is_unknown(parent, name):
                ino = cache.find(parent, name) if self._directories.is_quiet(parent) else None
                if ino is None or (attr := cache.attr(ino)) is None:
                    return None
                self._keys.learn_name(parent, name, attr)
                self._directories.keep_small()
            try:
                found.append(self._keys.find(parent, name))
            except NotLeased:
                return None
        return found

    def _close(self, request: wire.Close) -> wire.Result | None:
        """Queue a close after the file's other operations. Return None if the queue is empty."""
        if not self._steps:
            return None
        self._steps.add(wire.Step(request, self._clock.wall_ns(), request.ino))
        return wire.Done()

    def _look(self, request: wire.Lookup) -> wire.Result:
        self._directories.require_quiet([request.parent])
        if (ino := self._keys.find(request.parent, request.name)) is None:
            if request.name == SNAPSHOTS and request.parent not in self._steps.made():
                raise NotLeased  # only the namenode knows whether the directory shows snapshots
            raise NotFound
        return wire.Attributes(self._keys.attr(ino))

    def _list(self, request: wire.ReadDirectory) -> wire.Result:
        self._directories.require_quiet([request.ino])
        return wire.Entries(*self._keys.list(request.ino, request.after, request.limit))

    def _get_attributes(self, request: wire.GetAttr) -> wire.Result:
        return wire.Attributes(self._keys.attr(request.ino))

    def _set_attributes(self, request: wire.SetAttr) -> wire.Result:
        self._directories.require_quiet_file(request.ino)
        self._keys.require_changeable(request.ino)
        if request.size is not None:
            return self._empty(request)
        done = self._run(request, request.ino, self._clock.wall_ns())
        assert done is not None
        return wire.Attributes(done)

    def _empty(self, request: wire.SetAttr) -> wire.Result:
        """Queue a truncation to 0 bytes. The result of any other depends on where the file has holes."""
        if request != wire.SetAttr(
            request.ino, size=0, kill_privileges=request.kill_privileges, caller_uid=request.caller_uid
        ):
            raise NotLeased
        version, now_ns = self._keys.version(request.ino), self._clock.wall_ns()
        attr = self._keys.empty(request, now_ns)
        self._directories.rewriting(attr.ino)
        self._steps.add(wire.Step(request, now_ns, attr.ino, attr.ino, version, named=attr.nlink > 0), attr)
        self.completed += 1
        return wire.Attributes(attr)

    def _write_bytes(self, request: wire.Write) -> wire.Result:
        """Queue a write, whose bytes are stored when the queue is flushed."""
        if not self.takes_write(request.ino, sync=request.sync):
            raise NotLeased
        self._directories.require_quiet_file(request.ino)
        self._keys.require_changeable(request.ino)
        if (
            not 0 < request.size <= self._steps.write_bytes_max
            or request.generation or request.repeats or request.version
        ):  # fmt: skip
            raise NotLeased
        before, now_ns = self._keys.attr(request.ino), self._clock.wall_ns()
        attr = self._keys.write(request, now_ns)
        overwrites = not request.append and request.pieces[0].offset < before.size
        replaced = attr.ino if overwrites else wire.NOTHING
        step = wire.Step(replace(request, version=before.version), now_ns, attr.ino, replaced, named=attr.nlink > 0)
        offset = before.size if request.append else 0
        self._steps.add(step, attr, offset)
        self.completed += 1
        self._contents.written(before, offset, request.pieces, attr)
        return wire.Attributes(attr, offset=offset, synced=True)

    def takes_write(self, ino: InodeId, *, sync: bool) -> bool:
        """See `session.client.Writeback`."""
        return self._keys.is_private(ino) and (not sync or bool(self._steps))

    def is_leased(self, directory: InodeId) -> bool:
        """Return whether no other client can have changed the directory since a commit that is durable."""
        return self._keys.has_names(directory) and self._session.has_lease

    def is_asking_for(self, directory: InodeId) -> bool:
        """Return whether a lease request or downgrade is in flight for the directory."""
        return directory in self._directories.asking

    def is_private(self, ino: InodeId) -> bool:
        """Return whether no other client has seen the inode, or can see it before its operations are flushed."""
        return self._keys.is_private(ino) and self._session.has_lease

    def find(self, ino: InodeId) -> wire.Attributes | None:
        """Return a private file's attributes and content, or None if they are not cached."""
        if not self.is_private(ino):
            return None
        with suppress(NotLeased):
            attr = self._keys.attr(ino)
            if (content := self._contents.find(attr)) is not None:
                return wire.Attributes(attr, extents=content.extents, deferred=content.deferred)
        return None

    def _open(self, request: wire.Open) -> wire.Result:
        """Open a private file. The reply has no layout unless the content is cached; a read then requests it."""
        self._directories.require_quiet_file(request.ino)
        if not self.is_private(request.ino):
            raise NotLeased
        if request.open_mode is not OpenMode.READ:  # others must not open it in a conflicting mode meanwhile
            self._keys.require_changeable(request.ino)
        found = self.find(request.ino) or wire.Attributes(self._keys.attr(request.ino))
        self._enqueue(request, request.ino, self._clock.wall_ns())
        return found

    def _link(self, request: wire.Link) -> wire.Result:
        self._directories.require_quiet([request.parent])
        self._directories.require_quiet_file(request.ino)
        self._keys.require_exclusive([request.parent])
        self._keys.require_changeable(request.ino)
        attr = self._run(request, request.ino, self._now_ns([request.parent]))
        assert attr is not None
        return wire.Attributes(attr, directories=[self._keys.attr(request.parent)])

    def _now_ns(self, directories: Sequence[InodeId]) -> int:
        """Return the current time, but later than the directories' last change.

        Changes with the same time count as one: a share link would pass from a deleted file to the next of its name.
        """
        now_ns = self._clock.wall_ns()
        for one in directories:
            now_ns = max(now_ns, self._keys.attr(one).mtime_ns + 1)
        return now_ns

    def _remove_or_rename(self, request: wire.Unlink | wire.Rmdir | wire.Rename) -> wire.Result:
        if isinstance(request, wire.Rename) and request.whiteout is not None:
            raise NotLeased  # a queued operation carries only one new inode number
        directories = _directories(request)
        self._directories.require_quiet(directories)
        self._keys.require_exclusive(directories)
        if (ino := self._keys.find(request.parent, request.name)) is None:
            raise NotFound
        replaced = self._keys.find(request.new_parent, request.new_name) if isinstance(request, wire.Rename) else None
        removed: InodeId | None = ino
        if isinstance(request, wire.Rename):
            removed = None if request.exchange or replaced == ino else replaced
            self._keys.require_movable(ino)
            if replaced is not None:
                self._keys.require_movable(replaced)
        elif isinstance(request, wire.Rmdir):
            self._keys.require_movable(ino)
        version = 0
        if removed is not None:
            self._directories.require_quiet([removed])  # a write in flight gives it a version that is not known yet
            version = self._keys.version(removed)
        self._run(request, ino, self._now_ns(directories), replaced or wire.NOTHING, version)
        if removed is not None:
            self._keys.lost_name(removed)
        return wire.Done(list(map(self._keys.attr, directories)))

    def _create(self, request: wire.Create) -> wire.Result:
        self._directories.require_quiet([request.parent])
        self._keys.require_exclusive([request.parent])
        if self._keys.find(request.parent, request.name) is not None and not request.exclusive:
            raise NotLeased  # the reply needs the existing file's layout
        now_ns, ino = self._now_ns([request.parent]), self._keys.next_number()
        if (project := self._keys.attr(request.parent).project) and not self.quotas.take_file(project):
            raise NotLeased  # the namenode checks the quota
        attr = self._keys.run(request, ino, now_ns)
        assert attr is not None
        self._directories.expect(request)
        self._steps.add(wire.Step(request, now_ns, attr.ino), attr)
        self.completed += 1
        self._keys.made(request.parent, attr)
        after = [self._keys.attr(request.parent)]
        self._directories.keep_numbers()
        return wire.Attributes(attr, created=True, extents=[] if request.open else None, directories=after)

    def _run(
        self, request: _NameChange | wire.SetAttr, ino: InodeId, now_ns: int, replaced: InodeId = wire.NOTHING,
        version: int = 0,
    ) -> Attr | None:  # fmt: skip
        attr = self._keys.run(request, ino, now_ns)
        if isinstance(request, _NameChange):
            self._directories.expect(request)
        self._enqueue(request, ino, now_ns, replaced, version)
        return attr

    def _enqueue(
        self, request: _NameChange | wire.SetAttr | wire.Open, ino: InodeId, now_ns: int,
        replaced: InodeId = wire.NOTHING, version: int = 0,
    ) -> None:  # fmt: skip
        self._steps.add(wire.Step(request, now_ns, ino, replaced, version))
        self.completed += 1

    def disconnected(self) -> None:
        """Stop applying operations locally. The leases are returned after the reconnect and a flush."""
        self._steps.note_paths()
        self._directories.disconnected()
        self._contents.clear()

    @asynccontextmanager
    async def _within(self, limit_s: float | None) -> AsyncIterator[None]:
        """Raise Unavailable if the block takes longer than `limit_s`."""
        try:
            async with self._session.deadlines.within(limit_s):
                yield
        except TimeoutError:
            raise Unavailable(f"cannot flush earlier changes to the namenode within {limit_s:g} s") from None


def _may_destroy(operation: wire.Operation) -> bool:
    """Return whether the operation may destroy a file's content."""
    is_cut = isinstance(operation, wire.SetAttr) and operation.size is not None
    return is_cut or isinstance(operation, wire.Unlink | wire.Rename)


def _directories(operation: _NameChange) -> list[InodeId]:
    """Return the directories whose names the operation changes."""
    if isinstance(operation, wire.Rename) and operation.new_parent != operation.parent:
        return [operation.parent, operation.new_parent]
    return [operation.parent]


def _names(operation: _NameChange) -> list[tuple[InodeId, bytes]]:
    """Return the names that the operation changes."""
    names = [(operation.parent, operation.name)]
    return [*names, (operation.new_parent, operation.new_name)] if isinstance(operation, wire.Rename) else names
