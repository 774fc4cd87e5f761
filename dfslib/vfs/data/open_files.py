"""The files that are open in this mount: how they come and go, and their bytes.

What is known of them meanwhile is in data/file_states.py.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from typing import Final

from dfslib.errors import BadHandle, DfsError, InputOutput, InvalidArgument, LockLost, NotFound, Stale, Unavailable
from dfslib.model import Attr, FileType, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File, OpenFile, open_mode
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.read_leases import Leaves
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.capabilities import may_open
from dfslib.vfs.data.file_states import FileStates
from dfslib.vfs.data.parts import Parts
from dfslib.vfs.data.reader import Reader
from dfslib.vfs.data.reclaim_tokens import renew_some
from dfslib.vfs.data.unreported_opens import UntoldOpens
from dfslib.vfs.data.writer import Outlets, Writer
from dfslib.vfs.filesystem import KERNEL_PID, Buffer, Caller, Handle, ReadDone
from dfslib.vfs.session.client import Call, SessionClient
from dfslib.vfs.writeback.metadata import Completing
from dfslib.vfs.writeback.unclaimed_opens import LooseOpens, tell_close
from dfslib.wire import session as wire
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.open_files")

_FETCH_AT_OPEN: Final = 128 << 10
"""Who opens a file this small is going to read all of it."""
_ON_DISK_MAX: Final = 1 << 16
"""Some 100 bytes each."""


class OpenFiles:
    """`outlets` without the two callbacks that are this object's: see `_outlets`."""

    def __init__(
        self, session: SessionClient, reader: Reader, parts: Parts, invalidations: Invalidations, tree: KnownTree,
        leaves: Leaves, kernel: KernelCache, tasks: Tasks, clock: Clock,
    ) -> None:  # fmt: skip
        self._session = session
        self._reader = reader
        self.read_bytes = 0
        """Since the last report to the namenode."""
        self._parts = parts
        self._invalidations = invalidations
        self._tree = tree
        self._leaves = leaves
        self._kernel = kernel
        self._tasks = tasks
        self._clock = clock
        self._files: dict[InodeId, File] = {}
        self._writers: dict[InodeId, Writer] = {}
        self.loose: Final = LooseOpens(session, tasks)
        self.untold: Final = UntoldOpens(session, tasks, self._files, self.loose.close)
        self._handles: dict[Handle, OpenFile] = {}
        self._next_handle = 1
        self.states: Final = FileStates(session, self._files, self._writers, invalidations, tree, kernel, clock)
        self.accesses: Final = self.states.accesses
        self._outlets: Outlets | None = None
        self.completing: Completing | None = None
        self._on_disk: dict[InodeId, int] = {}
        """Versions of files that are not open any more, of which nothing is in the datanodes' memory only."""
        self._taken_over: set[InodeId] = set()
        """During a recovery: files open for reading and writing that another host has changed or may have mapped."""

    def use(self, outlets: Outlets) -> None:
        self._outlets = outlets

    # -------------------------------------------------------------------------------------- open and release

    async def create(
        self, caller: Caller, operation: wire.Create, flags: int, *, kill_privileges: bool
    ) -> tuple[Attr, Handle, list[Attr]]:
        """The file's attributes, the handle, and the directory's attributes. Raises Stale where others have made the
        name, and the kernel is to look at what they have made."""

        def refuse(answer: wire.Attributes) -> bool:
            is_file = answer.attr.type is FileType.FILE
            return not answer.created and not (is_file and may_open(caller, answer.attr, flags))

        answer, mark = await self._ask_for_open(operation, refuse)
        file, _, number = self._opened(answer, mark, flags)
        if answer.created:
            file.synced(file.begin_sync())
        elif flags & os.O_TRUNC:
            await self._cut_to_nothing(file, number, kill_privileges)
        return self.states.present(file.attr), number, answer.directories

    async def open(
        self, ino: InodeId, flags: int, *, kill_privileges: bool, refuse: Callable[[Attr], bool] = lambda _: False
    ) -> tuple[OpenFile, Handle]:
        """`refuse` is asked when all is heard of that others did before. Raises NotFound where the inode is gone, Stale
        where it is refused."""
        operation = wire.Open(ino, open_mode=open_mode(flags))
        answer, mark = await self._ask_for_open(operation, lambda answer: refuse(answer.attr))
        file, handle, number = self._opened(answer, mark, flags)
        if flags & os.O_TRUNC:
            await self._cut_to_nothing(file, number, kill_privileges)
        elif (flags & os.O_ACCMODE) == os.O_RDONLY and answer.attr.size <= _FETCH_AT_OPEN:
            self._reader.fetch_small(file)
        return handle, number

    def find_own(self, ino: InodeId) -> wire.Attributes | None:
        """What the namenode would answer to who opens a file that only this mount knows."""
        return None if self.completing is None else self.completing.find(ino)

    def open_known(self, answer: wire.Attributes, flags: int) -> tuple[OpenFile, Handle] | None:
        """Read a file that the namenode need not be asked about, as it would answer. None where that is not all."""
        file = self._files.get(answer.attr.ino)
        if file is not None and (file.was_fenced or not file.fresh):
            return None
        file, handle, number = self._opened(answer, self._invalidations.now(), flags, is_told=False)
        if answer.attr.size <= _FETCH_AT_OPEN:
            self._reader.fetch_small(file)
        return handle, number

    async def _cut_to_nothing(self, file: File, number: Handle, kill_privileges: bool) -> None:
        """O_TRUNC of a file that was there. Not before it is sure that it is the right one, nor over what this mount
        is still to write of it. Where it fails, the file is not open."""
        cut = False
        try:
            await self.written(file.ino)  # or lost, and no loss
            mark = self._invalidations.now()
            answer = await self.change(
                file.ino,
                lambda held: wire.SetAttr(file.ino, size=0, kill_privileges=kill_privileges, generation=held),
            )
            self.states.changed_here(answer.attr, mark)
            if kill_privileges:
                self._kernel.drop_attributes(file.ino)
            cut = True
        finally:
            if not cut:
                self.release(number)

    async def _ask_for_open(
        self, operation: wire.Open | wire.Create, refuse: Callable[[wire.Attributes], bool]
    ) -> tuple[wire.Attributes, int]:
        """The answer, and the mark from before it. Raises Stale where it is refused; whatever it raises, the file is
        closed again."""
        mark = self._invalidations.now()
        answer = await self._session.call(operation)
        assert isinstance(answer, wire.Attributes)
        with self.loose.holding(answer.attr.ino):
            await self._until_clean(answer.attr.ino)
            if refuse(answer):
                raise Stale
        return answer, mark

    def _opened(
        self, answer: wire.Attributes, mark: int, flags: int, *, is_told: bool = True
    ) -> tuple[File, OpenFile, Handle]:
        ino = answer.attr.ino
        changed = self._invalidations.has_changed(ino, mark)
        if self._invalidations.others_have_changed(ino, mark):  # perhaps while nobody told of it
            self._kernel.doubt_end(ino)
        if is_told and not changed:
            self._tree.learn(answer.attr)
            if answer.extents is not None and self._invalidations.may_rely(mark):
                self._leaves.learn(answer.attr, wire.Content(answer.extents, answer.holders, answer.deferred))
        file = self._files.get(ino)
        if file is None:
            file = self._files[ino] = File(ino, answer.attr, self._invalidations.advance)
            file.fresh = file.watched = not changed
            if self._on_disk.pop(ino, None) == answer.attr.version:
                file.synced(file.begin_sync())
        else:
            self.states.learn(answer.attr, mark)
        file.keep_receipt(answer.receipt, self._clock.monotonic_s())
        if answer.extents is not None and not changed:
            file.layouts.learn_whole(self._parts.layout(answer))
        file.opens += is_told
        handle = OpenFile(file, mode=OpenMode.DIRECT if answer.direct else open_mode(flags), is_told=is_told)
        handle.is_descriptor = flags != os.O_PATH
        handle.notes_access = self.accesses.are_noted_for(flags)
        file.handles.add(handle)
        number = Handle(self._next_handle)
        self._next_handle += 1
        self._handles[number] = handle
        return file, handle, number

    def is_open(self, ino: InodeId) -> bool:
        return ino in self._files

    def may_be_mapped(self, ino: InodeId) -> bool:
        file = self._files.get(ino)
        return file is not None and file.may_be_mapped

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
        """Raises LockLost where nothing goes through it any more."""
        handle = self.get(number)
        handle.check()
        return handle

    def release(self, number: Handle) -> None:
        """The last descriptor is closed. What is still to be written is written on."""
        handle = self.get(number)
        del self._handles[number]
        file = handle.file
        file.handles.discard(handle)
        file.has_closed_writer |= handle.wrote or handle.mode is OpenMode.MAP
        if (writer := self._writers.get(file.ino)) is not None and writer.idle and not file.handles:
            del self._writers[file.ino]
        if file.ino in self._writers or (handle.is_told and not file.pass_on() and not self._closed_at_once(file)):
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
        if handle.is_told and not file.pass_on():
            await self._closed(file)
        self._drop_unused(file)

    def _closed_at_once(self, file: File) -> bool:
        """As `_closed`, where this mount tells that later."""
        if self._session.at_once(wire.Close(file.ino)) is None:
            return False
        file.opens -= 1
        return True

    async def _closed(self, file: File) -> None:
        """One of the namenode's opens stands for nobody any more."""
        file.opens -= 1
        file.closing += 1
        await tell_close(self._session, file.ino)
        file.closing -= 1
        self._drop_unused(file)

    def _drop_unused(self, file: File) -> None:
        if not file.opens and not file.closing and not file.handles and self._files.get(file.ino) is file:
            del self._files[file.ino]
            if not file.unsynced:
                if len(self._on_disk) >= _ON_DISK_MAX:
                    self._on_disk.clear()
                self._on_disk[file.ino] = file.attr.version

    def everything_changed(self) -> None:
        """Those that are not open any more, too."""
        self._on_disk.clear()
        self.states.everything_changed()

    async def renew_receipts(self) -> None:
        await renew_some(self._session, self._files.values(), self._clock.monotonic_s)

    # ------------------------------------------------------------------------------------------------- bytes

    async def read(self, number: Handle, offset: int, size: int) -> list[Buffer]:
        handle = self.usable(number)
        self._kernel.used(handle)
        await self._session.until_settled(handle.file.ino)
        await self.states.refresh(handle.file)
        self.accesses.note(handle)
        pieces = await self._reader.read(handle, self._writers.get(handle.file.ino), offset, size)
        self.read_bytes += sum(map(len, pieces))
        return pieces

    def begin_read(self, number: Handle, offset: int, size: int, done: ReadDone) -> bool:
        """As `FileSystem.begin_read`."""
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
            if by_kernel:  # it notes that for whoever mapped the page; the handle's own program is to hear it, too
                raise error.again()
            handle.raise_error()
        if offset < 0:
            raise InvalidArgument("an offset is not negative")
        append = append and not by_kernel  # it writes pages back where they belong
        writer = self._writer(handle.file)
        handle.check_behind_loss(None if append else offset, writer.size, self._clock.monotonic_s())
        handle.wrote = True
        self._kernel.used(handle)
        await writer.write(
            None if by_kernel else handle,
            offset,
            data,
            self._clock.wall_ns(),
            append=append,
            kill_privileges=kill_privileges,
        )
        if kill_privileges and handle.file.attr.unprivileged_mode != handle.file.attr.mode:
            self._kernel.drop_attributes(handle.file.ino)  # it notes that the size is another, and not the mode
        return len(data)

    def _writer(self, file: File) -> Writer:
        writer = self._writers.get(file.ino)
        if writer is None:
            assert self._outlets is not None
            writer = self._writers[file.ino] = Writer(file, self._outlets)
        return writer

    def has_flushed(self, number: Handle) -> bool:
        """Whether `flush` has nothing to do, and succeeds."""
        handle = self._handles.get(number)
        return (
            handle is not None and handle.fenced is None and not handle.wrote and handle.file.ino not in self._writers
        )

    async def flush(self, number: Handle, *, closes: bool = False) -> None:
        """Return when the namenode has what was written; `closes`: or as soon as nobody can tell that it has not."""
        handle = self.usable(number)
        if closes and self.completing is not None and self.completing.is_own(handle.file.ino):
            writer = self._writers.get(handle.file.ino)
            if writer is not None and writer.commit_here():
                return
        lost = await self.written(handle.file.ino)
        handle.check()
        if handle.wrote:
            # Each copy of a descriptor is closed, also by a child that heeds no error: the writer is still to hear it.
            handle.raise_error(lost, is_heard=not closes)

    async def fsync(self, number: Handle) -> None:
        handle = self.usable(number)
        lost = await self._writer(handle.file).flush(sync=True)
        handle.knows_loss()
        handle.raise_error(lost)

    async def written(self, ino: InodeId) -> DfsError | None:
        """What was written of it up to now is committed, or lost: what it was lost by. Raises Unavailable in an
        outage."""
        writer = self._writers.get(ino)
        return None if writer is None else await writer.flush()

    async def seen(self, ino: InodeId) -> bool:
        """What others have changed of it up to now is what programs here see. False where that cannot be had."""
        if (file := self._files.get(ino)) is not None and self._kernel.is_end_doubted(ino):
            try:
                await self.states.refresh(file)
            except DfsError as error:
                log.warning(event("size of a locked file not known", inode=ino, reason=error))
                return False
            self._kernel.show_end(file)
        return await self._kernel.has_been_told(ino)

    async def before_renaming(self, parent: InodeId, name: bytes) -> None:
        """A file has all that was written of it before it takes another name: what is replaced by that is gone. Raises
        Unavailable in an outage, and what some of it was lost by."""
        if self.settled:
            return
        try:
            found = await self._session.call(wire.Lookup(parent, name))
        except NotFound:
            return  # as the renaming says, too
        assert isinstance(found, wire.Attributes)
        await self.before_changing(found.attr.ino, None)

    @property
    def settled(self) -> bool:
        """Whether all that was written is committed, and whoever lost something knows it."""
        return not self._writers or all(writer.idle and writer.file.untold is None for writer in self._writers.values())

    async def before_changing(self, ino: InodeId, number: Handle | None) -> None:
        """What was written of it is committed. Raises Unavailable in an outage, and what it was lost by, as long as who
        wrote it has not been told: what comes behind what is lost would make something of it that nobody wrote."""
        if number is not None:
            self.usable(number)
        await self._session.until_settled(ino)
        lost = await self.written(ino)
        if number is not None:
            self.get(number).raise_error(lost)
        elif (file := self._files.get(ino)) is not None and (lost := lost or file.untold) is not None:
            raise lost.again()

    def check_growth(self, number: Handle, size: int) -> None:
        """Raises what it has lost where the file is to have so many bytes, and some of them are among those."""
        handle = self.get(number)
        handle.check_growth(size, self._writer(handle.file).size)

    async def change(self, ino: InodeId, make: Callable[[int], wire.Operation]) -> wire.Attributes:
        """Ask for another change of the content, under the generation of locks that `make` is given. Raises LockLost,
        and what else the namenode does."""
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
        """Fence a file whose lock is lost, so that the new holder's bytes are not overwritten. Uncommitted writes go to
        /lost+found, and its open descriptors fail from now on. Later opens are not affected.

        A lock often guards other files too, as SQLite's guards its WAL. So if it is lost during a recovery, the files
        that another host has taken over in the meantime are fenced with it."""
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
        self._kernel.drop_inode(ino)  # pages that programs have changed in memory are given back, and refused

    async def _until_clean(self, ino: InodeId) -> None:
        """Else the kernel could give pages of those who lost a lock to who opens the file now. Raises Unavailable."""
        file = self._files.get(ino)
        if file is not None and file.was_fenced and not await self._kernel.has_been_told(ino):
            raise Unavailable("the kernel still has pages of those who lost a lock on this file")

    # --------------------------------------------------------------------------------------------- all files

    def seal(self, born_before_s: float = float("inf")) -> None:
        """Begin to send what was written before."""
        for writer in list(self._writers.values()):
            writer.seal_if_older(born_before_s)

    @property
    def are_being_written(self) -> bool:
        return not all(writer.idle for writer in self._writers.values())

    async def flush_all(self) -> list[DfsError]:
        """Why files could not be written, or not in time: one error for each."""
        writers = list(self._writers.values())
        results = await asyncio.gather(*(writer.flush() for writer in writers), return_exceptions=True)
        return [one if isinstance(one, DfsError) else InputOutput(repr(one)) for one in results if one is not None]

    async def close(self) -> None:
        for writer in list(self._writers.values()):
            await writer.close()

    async def recover(self, call: Call, *, lost: bool) -> None:
        """Open again, with a namenode that does not know of it, what is open here, or is going to be closed.
        `lost`: the mount was evicted."""
        counts = self.loose.counts.copy()  # all in one step: an open goes from one count to another meanwhile
        new = set() if self.completing is None else self.completing.untold_files()
        for file in self._files.values():
            file.fresh = False
            if not file.opens and file.ino not in new:  # `untold` opens those behind the steps that make them
                file.opens += file.pass_on()
            counts[file.ino] += file.opens + file.closing
        files = self._files.copy()
        if self.completing is not None:
            counts.subtract(self.completing.untold_opens)
            await self.completing.keep_removed(call)
        for ino, count in counts.items():
            await self._open_again(call, ino, count, files.get(ino), lost=lost)

    def recovered(self) -> None:
        """Note that the locks are reclaimed, too."""
        self._taken_over.clear()

    async def _open_again(self, call: Call, ino: InodeId, count: int, file: File | None, *, lost: bool) -> None:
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
                if lost and (writer := self._writers.get(ino)) is not None and writer.overwrites_others(answer.attr):
                    writer.lose(InputOutput("another client changed the file during an eviction"), salvage=True)
        except DfsError as error:
            if error.retryable:
                raise
            if ino in self._files:
                log.error(event("open file lost", inode=ino, reason=error))  # noqa: TRY400
                self._fence(ino, Stale("the file went while the namenode was away"))
