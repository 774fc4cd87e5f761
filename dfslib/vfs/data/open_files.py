"""The files that are open on this mount: opening, closing, reading, writing and recovery.

file_states.py keeps their cached attributes up to date.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

from dfslib.errors import (
    BadHandle,
    DfsError,
    InputOutput,
    InvalidArgument,
    LockLost,
    NotFound,
    SessionLost,
    Stale,
    Unavailable,
)
from dfslib.model import Attr, Buffer, FileType, InodeId, is_in_snapshot
from dfslib.peer.blocks.parts import Parts
from dfslib.peer.session.client import Call, SessionClient
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File, OpenFile, open_mode
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.capabilities import may_open
from dfslib.vfs.data.file_states import FileStates
from dfslib.vfs.data.reader import Reader
from dfslib.vfs.data.unreported_opens import UnreportedOpens
from dfslib.vfs.data.writer import Writer, WriterContext
from dfslib.vfs.filesystem import KERNEL_PID, Caller, Handle, ReadDone
from dfslib.vfs.writeback.lost_answers import lost_answer
from dfslib.vfs.writeback.metadata import MetadataWriteback
from dfslib.vfs.writeback.unclaimed_opens import UnclaimedOpens, send_close
from dfslib.wire import session as wire
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.open_files")

_FETCH_AT_OPEN: Final = 128 << 10
"""A file up to this size is prefetched on open, because programs read it whole."""
_DURABLE_MAX: Final = 1 << 16
"""An entry takes about 100 bytes."""
_RENEW_AFTER_S: Final = 24 * 3600.0
"""Reclaim tokens are valid for a week, so open files survive a namenode outage of several days."""
_RENEWALS_MAX: Final = 64
"""The limit per round, so that the mount's other periodic work is not delayed."""


class OpenFiles:
    """The table of open files and handles. `use` must be called before the first write."""

    def __init__(
        self, session: SessionClient, reader: Reader, parts: Parts, leases: LeaseTable,
        kernel: KernelCache, tasks: Tasks, clock: Clock,
    ) -> None:  # fmt: skip
        self._session = session
        self._reader = reader
        self.read_bytes = 0
        """Bytes read since the last report to the namenode."""
        self._parts = parts
        self._leases = leases
        self._kernel = kernel
        self._tasks = tasks
        self._clock = clock
        self._files: dict[InodeId, File] = {}
        self._writers: dict[InodeId, Writer] = {}
        self.unclaimed: Final = UnclaimedOpens(session, tasks)
        self.unreported: Final = UnreportedOpens(session, tasks, self._files, self.unclaimed.close, self.keep_receipt)
        self._handles: dict[Handle, OpenFile] = {}
        self._next_handle = 1
        self.states: Final = FileStates(session, self._files, self._writers, leases, kernel, clock)
        self.accesses: Final = self.states.accesses
        self._outlets: WriterContext | None = None
        self.writeback: MetadataWriteback | None = None
        self._durable: dict[InodeId, int] = {}
        """The versions of closed files that are known to be durable."""
        self._taken_over: set[InodeId] = set()
        """During a recovery: files open for reading and writing that another host has changed or may have mapped."""
        self._were_changed = False
        """During a recovery: whether another client has changed any open file."""

    def use(self, outlets: WriterContext) -> None:
        self._outlets = outlets

    # -------------------------------------------------------------------------------------- open and release

    async def create(
        self, caller: Caller, operation: wire.Create | wire.CreateUnnamed, flags: int, *, kill_privileges: bool
    ) -> tuple[Attr, Handle, list[Attr]]:
        """Create and open a file. Return its attributes, the handle, and the directory's attributes.

        Raises Stale if another client has created the name and the kernel must check what it is.
        """

        def refuse(answer: wire.Attributes) -> bool:
            is_file = answer.attr.type is FileType.FILE
            return not answer.created and not (is_file and may_open(caller, answer.attr, flags))

        answer, epoch = await self._request_open(operation, refuse)
        file, _, number = self._opened(answer, epoch, flags, caller.uid)
        if not answer.created and flags & os.O_TRUNC:
            await self._truncate(file, number, kill_privileges, caller.uid)
        return self.states.present(file.attr), number, answer.directories

    def open_created(self, caller: Caller, answer: wire.Attributes, flags: int) -> Handle:
        """Open a file that was created under an exclusive lease in this step of the event loop."""
        return self._opened(answer, self._leases.epoch, flags, caller.uid)[2]

    async def open(
        self, ino: InodeId, flags: int, *, kill_privileges: bool, refuse: Callable[[Attr], bool] = lambda _: False,
        uid: int | None = None,
    ) -> tuple[OpenFile, Handle]:  # fmt: skip
        """Open a file. Raises NotFound if the inode is gone, and Stale if `refuse` returns True.

        `refuse` is called once the invalidations of all earlier changes have arrived. `uid` is the caller's.
        """
        operation = wire.Open(ino, open_mode=open_mode(flags))
        answer, epoch = await self._request_open(operation, lambda answer: refuse(answer.attr))
        file, handle, number = self._opened(answer, epoch, flags, uid)
        if flags & os.O_TRUNC:
            await self._truncate(file, number, kill_privileges, uid)
        elif (flags & os.O_ACCMODE) == os.O_RDONLY and answer.attr.size <= _FETCH_AT_OPEN:
            self._reader.fetch_small(file)
        return handle, number

    def find_own(self, ino: InodeId) -> wire.Attributes | None:
        """Return the reply that an open would get, if the file is private to this mount and its content is cached."""
        return None if self.writeback is None else self.writeback.find(ino)

    def open_known(self, answer: wire.Attributes, flags: int) -> tuple[OpenFile, Handle] | None:
        """Open a file for reading from a cached reply, without a request. Return None if a request is needed."""
        file = self._files.get(answer.attr.ino)
        if file is not None and (file.was_fenced or not file.fresh):
            return None
        file, handle, number = self._opened(answer, self._leases.epoch, flags, is_reported=False)
        if answer.attr.size <= _FETCH_AT_OPEN:
            self._reader.fetch_small(file)
        return handle, number

    async def _truncate(self, file: File, number: Handle, kill_privileges: bool, uid: int | None) -> None:
        """Apply O_TRUNC to an existing file, and close the handle if that fails.

        This runs only after the path has been verified, and after this mount's pending writes.
        """
        cut = False
        try:
            await self.written(file.ino)  # a loss does not matter here
            epoch = self._leases.epoch
            answer = await self.change(
                file.ino,
                lambda held: wire.SetAttr(
                    file.ino, size=0, kill_privileges=kill_privileges, generation=held, caller_uid=uid
                ),
            )
            self.states.changed_here(answer.attr, epoch)
            if kill_privileges:
                self._kernel.drop_attributes(file.ino)
            cut = True
        finally:
            if not cut:
                self.release(number)

    async def _request_open(
        self, operation: wire.Open | wire.Create | wire.CreateUnnamed, refuse: Callable[[wire.Attributes], bool]
    ) -> tuple[wire.Attributes, int]:
        """Send an open. Return the reply and the epoch from before the request.

        Raises Stale if `refuse` returns True. On any error, the file is closed again.
        """
        epoch = self._leases.epoch
        try:
            answer = await self._session.call(operation)
        except SessionLost as error:
            answer = await lost_answer(self._session, operation, error)
        assert isinstance(answer, wire.Attributes)
        with self.unclaimed.holding(answer.attr.ino):
            await self._until_clean(answer.attr.ino)
            if refuse(answer):
                raise Stale
        return answer, epoch

    def _opened(
        self, answer: wire.Attributes, epoch: int, flags: int, uid: int | None = None, *, is_reported: bool = True
    ) -> tuple[File, OpenFile, Handle]:
        ino = answer.attr.ino
        changed = self._leases.has_changed(ino, epoch)
        if self._leases.others_have_changed(ino, epoch):  # possibly while invalidations were not arriving
            self._kernel.doubt_end(ino)
        if is_reported and not changed:
            self._leases.learn(answer.attr, epoch, answer.content if self._session.grants_leases else None)
        file = self._files.get(ino)
        if file is None:
            file = self._files[ino] = File(ino, answer.attr, self._leases.advance)
            file.fresh = file.watched = not changed
            if self._durable.pop(ino, None) == answer.attr.version:
                file.synced(file.begin_sync())
        else:
            self.states.learn(answer.attr, epoch)
        if answer.created:
            file.synced(file.begin_sync())
        file.keep_receipt(answer.receipt, self._clock.monotonic_s())
        if answer.extents is not None and not changed:
            file.layouts.learn_whole(self._parts.layout(answer, is_cached=not is_reported))
        file.opens += is_reported
        handle = OpenFile(file, mode=OpenMode.DIRECT if answer.direct else open_mode(flags), is_reported=is_reported)
        handle.uid = uid
        handle.is_descriptor = flags != os.O_PATH
        handle.notes_access = self.accesses.are_noted_for(flags) and not is_in_snapshot(ino)
        file.handles.add(handle)
        number = Handle(self._next_handle)
        self._next_handle += 1
        self._handles[number] = handle
        return file, handle, number

    def is_open(self, ino: InodeId) -> bool:
        return ino in self._files

    @property
    def inodes(self) -> Collection[InodeId]:
        return self._files.keys()

    def pending_bytes(self, project: InodeId) -> int:
        """Return the number of uncommitted bytes in the files of a project."""
        return sum(one.pending_bytes for one in self._writers.values() if one.file.attr.project == project)

    def may_be_mapped(self, ino: InodeId) -> bool:
        file = self._files.get(ino)
        return file is not None and file.may_be_mapped

    def is_executed(self, ino: InodeId) -> bool:
        file = self._files.get(ino)
        return file is not None and OpenMode.EXECUTE in file.modes

    def attr_while_writable(self, ino: InodeId) -> Attr | None:
        """Return the last known attributes of a file that is open for writing here. They may be outdated."""
        file = self._files.get(ino)
        if file is None or all(handle.mode in (OpenMode.READ, OpenMode.EXECUTE) for handle in file.handles):
            return None
        return file.attr

    def has_descriptor(self, ino: InodeId) -> bool:
        file = self._files.get(ino)
        return file is not None and any(handle.is_descriptor for handle in file.handles)

    def has_closed_writer(self, ino: InodeId) -> bool:
        """Return whether data written through a released handle may still be uncommitted."""
        file, writer = self._files.get(ino), self._writers.get(ino)
        return file is not None and file.has_closed_writer and writer is not None and not writer.idle

    def modes(self, ino: InodeId) -> list[OpenMode]:
        file = self._files.get(ino)
        return [] if file is None else file.modes

    def get(self, number: Handle) -> OpenFile:
        handle = self._handles.get(number)
        if handle is None:
            raise BadHandle(f"no open file has the handle {number}")
        return handle

    def has(self, number: Handle) -> bool:
        return number in self._handles

    def usable(self, number: Handle) -> OpenFile:
        """Return the handle's open file. Raises LockLost if it is fenced."""
        handle = self.get(number)
        handle.check()
        return handle

    def release(self, number: Handle) -> None:
        """Release a handle after its last close. Pending writes continue in the background."""
        handle = self.get(number)
        del self._handles[number]
        file = handle.file
        file.handles.discard(handle)
        file.has_closed_writer |= handle.wrote or handle.mode is OpenMode.MAP
        if (writer := self._writers.get(file.ino)) is not None and writer.idle and not file.handles:
            del self._writers[file.ino]
        if file.ino in self._writers or (
            handle.is_reported and not file.assign_open() and not self._close_locally(file)
        ):
            self._tasks.spawn(self._release(handle), "release")
        else:
            self._drop_unused(file)

    async def _release(self, handle: OpenFile) -> None:
        file = handle.file
        while (writer := self._writers.get(file.ino)) is not None and not file.handles:
            try:
                await writer.flush()
            except Unavailable as error:
                log.warning(event("still writing a closed file", inode=file.ino, reason=str(error)))
                continue
            # Several descriptors may have been closed meanwhile, and it may have been opened and written again.
            if writer.idle and not file.handles and self._writers.get(file.ino) is writer:
                del self._writers[file.ino]
        if handle.is_reported and not file.assign_open():
            await self._closed(file)
        self._drop_unused(file)

    def _close_locally(self, file: File) -> bool:
        """Queue the close for write-back instead of calling `_closed`. Return whether that was possible."""
        if self._session.at_once(wire.Close(file.ino)) is None:
            return False
        file.opens -= 1
        return True

    async def _closed(self, file: File) -> None:
        """Close one of the namenode's opens that no handle owns any more."""
        file.opens -= 1
        file.closing += 1
        await send_close(self._session, file.ino)
        file.closing -= 1
        self._drop_unused(file)

    def _drop_unused(self, file: File) -> None:
        if not file.opens and not file.closing and not file.handles and self._files.get(file.ino) is file:
            del self._files[file.ino]
            if not file.unsynced:
                if len(self._durable) >= _DURABLE_MAX:
                    self._durable.clear()
                self._durable[file.ino] = file.attr.version

    def everything_changed(self) -> None:
        """Mark the cached state of all files, open or closed, as outdated."""
        self._durable.clear()
        self.states.everything_changed()

    def keep_receipt(self, ino: InodeId, receipt: str) -> None:
        """Store the reclaim token of a file whose open was reported later, if it is still open."""
        if (file := self._files.get(ino)) is not None:
            file.keep_receipt(receipt, self._clock.monotonic_s())

    async def renew_receipts(self) -> None:
        """Renew some of the day-old reclaim tokens, with which files are reopened at another namenode."""
        old_s = self._clock.monotonic_s() - _RENEW_AFTER_S
        due = (file for file in self._files.values() if file.receipt and file.receipt_s < old_s)
        for file in list(islice(due, _RENEWALS_MAX)):
            file.receipt_s = self._clock.monotonic_s()  # a failed renewal is retried a day later
            try:
                answer = await self._session.call(wire.GetAttr(file.ino))
            except DfsError as error:
                log.info(event("cannot renew a reclaim token", inode=file.ino, reason=error))
                continue
            assert isinstance(answer, wire.Attributes)
            file.keep_receipt(answer.receipt, self._clock.monotonic_s())

    # ------------------------------------------------------------------------------------------------- bytes

    async def read(self, number: Handle, offset: int, size: int) -> list[Buffer]:
        handle = self.usable(number)
        self._kernel.used(handle)
        await self._session.until_settled(handle.file.ino)
        await self.states.refresh(handle.file)
        self.accesses.note(handle)
        pieces = await self._reader.read(handle, self._writers.get(handle.file.ino), offset, size)
        if is_in_snapshot(handle.file.ino):
            handle.check()  # a later snapshot may have taken its number meanwhile
        self.read_bytes += sum(map(len, pieces))
        return pieces

    def begin_read(self, number: Handle, offset: int, size: int, done: ReadDone) -> bool:
        """See `FileSystem.begin_read`."""
        handle = self._handles.get(number)
        if handle is None or handle.fenced is not None or not handle.file.fresh:
            return False
        self._kernel.used(handle)
        writer = self._writers.get(handle.file.ino)
        if (writer is not None and not writer.idle) or not self._reader.begin(handle, offset, size, done):
            return False
        self.accesses.note(handle)
        self.read_bytes += min(size, max(0, handle.file.attr.size - offset))
        return True

    async def write(
        self, caller: Caller, number: Handle, offset: int, data: Buffer, *, append: bool, kill_privileges: bool
    ) -> int:
        handle = self.get(number)
        by_kernel = caller.pid == KERNEL_PID
        if (error := handle.fenced or handle.error) is not None:
            if by_kernel:  # the kernel records it for the mapping; keep it for the handle's program too
                raise error.again()
            handle.raise_error()
        if offset < 0:
            raise InvalidArgument("the offset must not be negative")
        append = append and not by_kernel  # the kernel writes pages back at their own offsets
        writer = self._writer(handle.file)
        if handle.loss is not None:
            handle.check_write_after_loss(None if append else offset, writer.size, self._clock.monotonic_s())
        handle.wrote = True
        self._kernel.used(handle)
        await writer.write(
            None if by_kernel else handle,
            offset,
            data,
            self._clock.wall_ns(),
            append=append,
            kill_privileges=kill_privileges,
            uid=handle.file.mapping_uid if by_kernel else caller.uid,
        )
        if kill_privileges and handle.file.attr.unprivileged_mode != handle.file.attr.mode:
            self._kernel.drop_attributes(handle.file.ino)  # the kernel updates the size by itself, but not the mode
        return len(data)

    def _writer(self, file: File) -> Writer:
        writer = self._writers.get(file.ino)
        if writer is None:
            assert self._outlets is not None
            writer = self._writers[file.ino] = Writer(file, self._outlets)
        return writer

    def try_flush(self, number: Handle) -> bool:
        """Flush a closing handle if that needs no waiting, and return whether it is flushed."""
        handle = self._handles.get(number)
        if handle is None or handle.fenced is not None:
            return False
        return self._commit_here(handle.file) or not (handle.wrote or handle.file.ino in self._writers)

    def _commit_here(self, file: File) -> bool:
        """Try to commit the buffered writes of a private file locally, and return whether that was done."""
        writer = self._writers.get(file.ino)
        if writer is None or self.writeback is None or not self.writeback.is_private(file.ino):
            return False
        return writer.commit_here()

    async def flush(self, number: Handle, *, closes: bool = False) -> None:
        """Wait until the file's writes are committed. With `closes`, a local commit of a private file is enough."""
        handle = self.usable(number)
        if closes and self._commit_here(handle.file):
            return
        lost = await self.written(handle.file.ino)
        handle.check()
        if handle.wrote:
            # Every duplicate of a descriptor is closed, even by a child that ignores errors, so keep the error for the
            # writer.
            handle.raise_error(lost, consume=not closes)

    async def fsync(self, number: Handle) -> None:
        handle = self.usable(number)
        lost = await self._writer(handle.file).flush(sync=True)
        handle.acknowledge_loss()
        handle.raise_error(lost)

    async def written(self, ino: InodeId) -> DfsError | None:
        """Wait until the file's writes so far are committed or lost. Return the error of a loss.

        Raises Unavailable in an outage.
        """
        writer = self._writers.get(ino)
        return None if writer is None else await writer.flush()

    async def seen(self, ino: InodeId) -> bool:
        """Make other clients' changes of the file visible to programs here. Return False if that fails."""
        if (file := self._files.get(ino)) is not None and self._kernel.is_end_doubted(ino):
            try:
                await self.states.refresh(file)
            except DfsError as error:
                log.warning(event("size of a locked file not known", inode=ino, reason=error))
                return False
            self._kernel.show_end(file)
        return await self._kernel.until_invalidated(ino)

    async def before_renaming(self, parent: InodeId, name: bytes) -> None:
        """Commit a file's writes before it is renamed, since the file that it replaces is destroyed.

        Raises Unavailable in an outage, or the error of a lost write.
        """
        if self.settled:
            return
        try:
            found = await self._session.call(wire.Lookup(parent, name))
        except NotFound:
            return  # the rename reports that
        assert isinstance(found, wire.Attributes)
        await self.before_changing(found.attr.ino, None)

    @property
    def settled(self) -> bool:
        """Whether all writes are committed and all losses have been reported."""
        return not self._writers or all(
            writer.idle and writer.file.unreported_error is None for writer in self._writers.values()
        )

    async def before_changing(self, ino: InodeId, number: Handle | None) -> None:
        """Commit the file's writes before another change. Raises Unavailable in an outage.

        Raises the error of a loss that has not been reported to the writer: a change on top of lost writes would
        produce content that no program wrote.
        """
        if number is not None:
            self.usable(number)
        await self._session.until_settled(ino)
        lost = await self.written(ino)
        if number is not None:
            self.get(number).raise_error(lost)
        elif (file := self._files.get(ino)) is not None and (lost := lost or file.unreported_error) is not None:
            raise lost.again()

    def check_growth(self, number: Handle, size: int) -> None:
        """Raise the handle's loss if growing the file to `size` would put zeros in place of lost bytes."""
        handle = self.get(number)
        handle.check_growth(size, self._writer(handle.file).size)

    async def change(self, ino: InodeId, make: Callable[[int], wire.Operation]) -> wire.Attributes:
        """Send the change that `make` builds for the current lock generation. Raises LockLost, among others."""
        assert self._outlets is not None
        while True:
            generation = self._outlets.locks.generation(ino)
            try:
                answer = await self._session.call(make(generation))
            except LockLost:
                if self._outlets.locks.refused(ino, generation):
                    raise
                continue
            assert isinstance(answer, wire.Attributes)
            return answer

    def fence(self, ino: InodeId) -> None:
        """Fence a file whose lock is lost, so that the new holder's bytes are not overwritten.

        Uncommitted writes go to /lost+found, and its open descriptors fail from now on. Later opens are not affected.

        A lock often guards other files too, as SQLite's guards its WAL. So if it is lost during a recovery, the files
        that another host has taken over in the meantime are fenced with it.
        """
        taken_over, self._taken_over = self._taken_over, set()
        for one in (ino, *sorted(taken_over - {ino})):
            self._fence(one, LockLost("a lock that guarded this file was lost; open the file again"))

    def _fence(self, ino: InodeId, error: DfsError) -> None:
        if (writer := self._writers.get(ino)) is not None:
            writer.lose(error, salvage=True)
        if (file := self._files.get(ino)) is None:
            return
        log.error(event("open file fenced", inode=ino, handles=len(file.handles)))
        file.fence(error)
        self._kernel.drop_inode(ino)  # dirty mapped pages are written back, and rejected

    async def _until_clean(self, ino: InodeId) -> None:
        """Wait until the kernel has dropped a fenced file's pages, to hide them from a new open. Raises Unavailable."""
        file = self._files.get(ino)
        if file is not None and file.was_fenced and not await self._kernel.until_invalidated(ino):
            raise Unavailable("the kernel still caches pages from before this file's lock was lost; try again")

    # --------------------------------------------------------------------------------------------- all files

    def seal(self, born_before_s: float = float("inf")) -> None:
        """Start sending the batches that were begun before this time."""
        for writer in list(self._writers.values()):
            writer.seal_if_older(born_before_s)

    @property
    def are_being_written(self) -> bool:
        return not all(writer.idle for writer in self._writers.values())

    async def flush_all(self) -> list[DfsError]:
        """Flush all files, and return one error for each that failed or timed out."""
        writers = list(self._writers.values())
        results = await asyncio.gather(*(writer.flush() for writer in writers), return_exceptions=True)
        return [one if isinstance(one, DfsError) else InputOutput(repr(one)) for one in results if one is not None]

    def unflushed(self) -> list[tuple[Attr, list[tuple[int, Buffer]]]]:
        """Return each file with uncommitted writes, and `Writer.unflushed`."""
        return [(writer.file.attr, writer.unflushed()) for writer in self._writers.values() if not writer.idle]

    async def close(self) -> None:
        for writer in list(self._writers.values()):
            await writer.close()

    async def recover(self, call: Call, *, lost: bool) -> None:
        """Reclaim all opens, including those being closed, from a namenode that does not know them.

        `lost`: the mount was evicted.
        """
        counts = self.unclaimed.counts.copy()  # without an await: opens move between the counts
        new = set() if self.writeback is None else self.writeback.unflushed_files()
        for file in self._files.values():
            file.fresh = False
            if not file.opens and file.ino not in new:  # those are reported after their creation is flushed
                file.opens += file.assign_open()
            counts[file.ino] += file.opens + file.closing
        files = self._files.copy()
        if self.writeback is not None:
            counts.subtract(self.writeback.unflushed_opens)
            await self.writeback.keep_removed(call)
        for ino, count in counts.items():
            await self._reclaim(call, ino, count, files.get(ino), lost=lost)

    def recovered(self) -> None:
        """Note that the locks are reclaimed, too."""
        self._taken_over.clear()
        self._were_changed = False

    def may_relock(self) -> bool:
        """See `locks.manager.LockedFiles.may_relock`."""
        volume = self._session.volume
        return volume is not None and volume.is_claimed and not self._were_changed

    async def _reclaim(self, call: Call, ino: InodeId, count: int, file: File | None, *, lost: bool) -> None:
        held = self.modes(ino) or ([OpenMode.WRITE] if self.has_closed_writer(ino) else [])
        reads_and_writes = OpenMode.MAP in held or OpenMode.DIRECT in held
        try:
            for _ in range(count):
                answer = await call(wire.Open(ino) if file is None else wire.Open(ino, file.receipt, held=held))
                assert isinstance(answer, wire.Attributes)
                if file is not None:
                    file.keep_receipt(answer.receipt, self._clock.monotonic_s())
                    if reads_and_writes and (answer.direct or answer.attr.version != file.attr.version):
                        self._taken_over.add(ino)
                writer = self._writers.get(ino)
                if file is not None and answer.attr.version > file.attr.version:
                    self._were_changed |= writer is None or not writer.has_made(answer.attr)
                if lost and writer is not None and writer.overwrites_others(answer.attr):
                    writer.lose(InputOutput("another client changed the file during an eviction"), salvage=True)
        except DfsError as error:
            if error.retryable:
                raise
            if ino in self._files:
                log.error(event("open file lost", inode=ino, reason=error))  # noqa: TRY400
                self._fence(ino, Stale("the file was removed while the namenode was unreachable"))
