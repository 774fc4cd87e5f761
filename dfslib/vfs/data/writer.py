"""Writing of one open file: collected in memory, sent in large blocks, committed in the order it was written.

    current   what is being written to
    queue     sealed batches: on their way to the datanodes, and committed one after the other (data/delivery.py)

What is in either is seen by reads of this mount. A batch is dropped when the namenode has answered its commit. What
fails for a reason that may pass is tried again for as long as it takes, and whoever waits for it (close, fsync) does
so up to a time limit.

What can never succeed (no space, file too large) is lost, and all that was written behind it with it: what is left of
the file is a beginning of what was written, never a later part without the one before. Everybody who has the file
open is told, at the next write, fsync or close. What is written after that goes to the file as it is then, but for what
would come behind the lost bytes without them (file.OpenFile.check_behind_loss).

Linux hands one write(2) over in two requests where it begins within a page that is not cached and goes beyond that.
Of an append both have to be in one batch, or another host's come between them: a batch is not sent unasked behind what
may be a first part.
"""

from __future__ import annotations

import asyncio
import logging
import mmap
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import dropwhile
from typing import Any, Final, NamedTuple

from dfslib.errors import DfsError, FileTooLarge, InputOutput, Unavailable
from dfslib.model import FILE_SIZE_MAX, Attr, Extent, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, Loss, OpenFile
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.layout import KnownExtents
from dfslib.vfs.data.batch import Attempts, Batch
from dfslib.vfs.data.budget import Budget
from dfslib.vfs.data.datanodes import Datanodes
from dfslib.vfs.data.delivery import Delivered, Delivery, Generations, OutcomeUnknown
from dfslib.vfs.filesystem import Buffer
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.writer")

_SEND_FROM: Final = 4 << 20
"""A batch of this size is sent as soon as nothing else of the file is on its way."""
_BATCH_MAX: Final = 32 << 20
"""One block. Larger ones would take more memory per file that is written, until they are committed."""
_PIECES_MAX: Final = 8192
"""Scattered writes in one batch; their extents fit into one frame."""
_SLICE: Final = 8 << 20
_AHEAD: Final = 2
"""Batches on their way; behind so many, the current one is filled to the full."""
_REST_S: Final = 0.5
"""By then the kernel has brought the second part of a write."""
_QUIET_S: Final = 0.2
"""A file is sent once it has not been written for this long. With the mount's timer and the namenode's sync of the
datanodes, that makes it durable about a second after its last write."""
_SYNC_PATIENCE: Final = 4
"""Time limits that the datanodes may take to sync all that they have in memory."""


async def sync_blocks(session: SessionClient, ino: InodeId, timeout_s: float) -> None:
    """Return when what is committed of a file is on the datanodes' disks. These may take longer than `timeout_s`, for
    which a namenode may be away. Raises Unavailable, and what the namenode answers."""
    try:
        async with asyncio.timeout(_SYNC_PATIENCE * timeout_s):
            await session.call(wire.Sync(ino), patient=True)
    except TimeoutError:
        raise Unavailable("the datanodes' disks do not answer") from None


class Outlets(NamedTuple):
    """What all writers of a mount share. `committed` is told after the fact; `content_is_off`: the file is other than
    was believed; `lost`: why bytes that were taken are given up; `salvage`: see `Salvage.add`."""

    session: SessionClient
    datanodes: Datanodes
    budget: Budget
    timeout_s: float
    clock: Clock
    invalidations: Invalidations
    committed: Callable[[File, wire.Attributes, int], None]
    content_is_off: Callable[[File], None]
    locks: Generations
    lost: Callable[[DfsError], None]
    salvage: Callable[[Attr, Sequence[Batch], DfsError], None]


class Writer:
    def __init__(self, file: File, outlets: Outlets) -> None:
        self.file = file
        self._out = outlets
        self._delivery = Delivery(
            file, outlets.locks, outlets.clock, outlets.session, outlets.datanodes, outlets.invalidations, self._refused
        )
        self._current: Batch | None = None
        self._written_s = 0.0
        self._queue: deque[Batch] = deque()
        self._tasks: dict[Batch, asyncio.Task[None]] = {}

    @property
    def size(self) -> int:
        """Of the file, with what was written here."""
        return self.size_over(self.file.attr.size)

    def size_over(self, committed: int) -> int:
        """Of a content of so many bytes, with what was written here. Others may have left an append no room: it is
        refused when it is committed."""
        return min(max([committed, *(batch.overlay.end for batch in self._batches())]), FILE_SIZE_MAX)

    @property
    def pending_bytes(self) -> int:
        """Written here, and not committed."""
        return sum(batch.size_bytes for batch in self._batches())

    @property
    def mtime_ns(self) -> int:
        """When the last byte was written that is not committed; 0 without any."""
        return max((batch.mtime_ns for batch in self._batches()), default=0)

    @property
    def kills_privileges(self) -> bool:
        """Whether what is not committed was written by somebody at whose writes setuid and setgid go."""
        return any(batch.kill_privileges for batch in self._batches())

    @property
    def idle(self) -> bool:
        return self._current is None and not self._queue

    @property
    def last_outcome(self) -> asyncio.Future[DfsError | None]:
        """Of the batch that was sealed last; there is one while `is_committing`. Who waits for commits waits for none
        behind it: a program may append for ever."""
        return self._queue[-1].outcome

    @property
    def is_committing(self) -> bool:
        """Whether the namenode was asked to commit a batch, and may have done so."""
        return bool(self._queue) and self._queue[0].mark is not None

    @property
    def _is_committing_append(self) -> bool:
        return self.is_committing and self._queue[0].append

    def may_be_in(self, version: int) -> bool:
        """Whether a content may have the append that is being committed. Only the version from before the commit surely
        lacks it. The size does not tell, since others may have cut the file."""
        return self._is_committing_append and self._queue[0].attempts.version != version

    def fits(self, layout: KnownExtents) -> bool:
        """Whether what was appended here and is not committed may be laid over it."""
        return not self.may_be_in(layout.version) and not self.appends_elsewhere(layout.size)

    def appends_elsewhere(self, committed: int) -> bool:
        """Whether, behind a content of so many bytes, what was appended here and is not committed goes elsewhere than
        was believed: others have changed the file since."""
        end = committed
        for batch in self._batches():
            if batch.append and batch.base != end:
                return True
            end = max(end, batch.overlay.end)
        return False

    def overwrites_others(self, now: Attr) -> bool:
        """Whether others have changed the file, which has these attributes, and uncommitted writes would overwrite some
        of it. A commit of this mount whose answer was lost is recognised by its time."""
        if now.version <= self.file.attr.version or any(batch.mtime_ns == now.mtime_ns for batch in self._queue):
            return False
        return any(not batch.append and batch.overlay.start < now.size for batch in self._batches())

    def find(self, start: int, end: int) -> Iterator[tuple[int, memoryview]]:
        """What was written of [start, end) and is not committed, in order."""
        gaps = [(start, end)]
        found: list[tuple[int, memoryview]] = []
        for batch in reversed(list(self._batches())):
            left: list[tuple[int, int]] = []
            for low, high in gaps:
                for offset, data in batch.overlay.find(low, high):
                    if low < offset:
                        left.append((low, offset))
                    found.append((offset, data))
                    low = offset + len(data)
                if low < high:
                    left.append((low, high))
            gaps = left
        found.sort(key=lambda part: part[0])
        return iter(found)

    def _batches(self) -> Iterator[Batch]:
        yield from self._queue
        if self._current is not None:
            yield self._current

    # ------------------------------------------------------------------------------------------------ writing

    async def write(
        self, handle: OpenFile | None, offset: int, data: Buffer, now_ns: int, *, append: bool, kill_privileges: bool
    ) -> None:
        """Take bytes; with `append` they go to the end, wherever it is when they are committed.

        Raises FileTooLarge, and Unavailable where the buffer stays full; then nothing of a write of up to 8 MiB
        is taken. What is lost while this waits for room is raised, and the handle has been told then: these bytes come
        behind what is lost, too. `handle`: None where the kernel itself writes.
        """
        view = memoryview(data)
        losses = self.file.losses
        for start in range(0, len(view), _SLICE):
            part = view[start : start + _SLICE] if len(view) > _SLICE else data
            await self._out.budget.take(len(part), at_once=self._awaits_rest)
            try:
                if self.file.losses != losses and (loss := self.file.last_loss) is not None:
                    if handle is not None:
                        handle.error = None
                    raise loss.again()
                if (self.size if append else offset + start) + len(part) > FILE_SIZE_MAX:
                    raise FileTooLarge
            except DfsError:
                self._out.budget.give(len(part))
                raise
            self._take(offset + start, part, now_ns, append=append, kill_privileges=kill_privileges)

    def _take(self, offset: int, data: Buffer, now_ns: int, *, append: bool, kill_privileges: bool) -> None:
        if self._current is not None and self._current.append != append:
            self.seal()
        batch = self._current
        if batch is None:
            batch = self._current = Batch(append=append, base=self.size, born_s=self._out.clock.monotonic_s())
        before = batch.size_bytes
        # Appends of a batch are one piece: not behind what others have appended since the first of them.
        position = max(batch.base, batch.overlay.end) if append else offset
        batch.overlay.write(position, data)
        if position != offset:
            self._out.content_is_off(self.file)
        self._out.budget.give(len(data) - (batch.size_bytes - before))  # written over: counted once
        batch.mtime_ns, self._written_s = now_ns, self._out.clock.monotonic_s()
        batch.kill_privileges |= kill_privileges
        ends_page = offset % mmap.PAGESIZE != 0 and (offset + len(data)) % mmap.PAGESIZE == 0
        is_first_part = append and ends_page and batch.first_part_s is None  # never two in a row: the batch is to go
        batch.first_part_s = self._written_s if is_first_part else None
        self._send_if_full()

    @property
    def _awaits_rest(self) -> bool:
        """Whether the rest of an append may be on its way here."""
        first_part_s = None if self._current is None else self._current.first_part_s
        return first_part_s is not None and self._out.clock.monotonic_s() - first_part_s < _REST_S

    def _send_if_full(self) -> None:
        batch = self._current
        if batch is None or self._awaits_rest:
            return
        full = batch.size_bytes >= _BATCH_MAX or len(batch.overlay) >= _PIECES_MAX
        if full or (batch.size_bytes >= _SEND_FROM and len(self._queue) < _AHEAD):
            self.seal()

    def seal(self) -> None:
        """Begin to send what was written up to now."""
        batch = self._current
        if batch is None:
            return
        self._current = None
        before = self._queue[-1].outcome if self._queue else None
        self._queue.append(batch)
        task = asyncio.create_task(self._deliver(batch, before), name=f"write {self.file.ino}")
        self._tasks[batch] = task
        task.add_done_callback(lambda _: self._tasks.pop(batch))

    def commit_here(self) -> bool:
        """Whether this mount itself has made what was written part of the file: then it cannot be refused any more. Not
        where something was lost before that somebody has to be told of."""
        batch = self._current
        if batch is None or self._queue or self.file.untold is not None or not batch.fits_inline:
            return False
        try:
            delivered = self._delivery.commit_here(batch)
        except DfsError:  # it is told of it in `_deliver`
            return False
        if delivered is None:
            return False
        self._current = None
        self._out.budget.give(batch.size_bytes)
        self._committed(batch, delivered)
        return True

    def seal_if_older(self, born_before_s: float) -> None:
        """Send the current batch if it was begun before this time, or its writer has paused."""
        if self._current is None or self._awaits_rest:
            return
        if self._current.born_s < born_before_s or self._out.clock.monotonic_s() - self._written_s > _QUIET_S:
            self.seal()

    async def flush(self, *, sync: bool = False) -> DfsError | None:
        """Return when all that was written up to now is committed or lost; what it was lost by. `sync`: and on the
        datanodes' disks.

        Raises Unavailable where that takes longer than the time limit; it is tried further then.
        """
        if sync and self._current is not None and not self._queue and not self.file.unsynced:
            self._current.sync = True
            self.commit_here()  # where it can, without a task
        self.seal()
        if self._queue and (lost := await self._wait_for(self._queue)) is not None:
            return lost
        if sync and self.file.unsynced:
            await self._sync()
        return None

    async def until_answered(self) -> None:
        """Return when the batch of `is_committing` is committed, refused or lost. Raises Unavailable, as `flush`."""
        ends: list[asyncio.Future[Any]] = [self._queue[0].outcome, self._queue[0].attempts.refused]
        done, _ = await asyncio.wait(ends, timeout=self._out.timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if not done:
            raise self._not_written()

    async def _wait_for(self, batches: Iterable[Batch]) -> DfsError | None:
        done, late = await asyncio.wait([batch.outcome for batch in batches], timeout=self._out.timeout_s)
        lost = next((loss for one in done if (loss := one.result()) is not None), None)
        if lost is None and late:
            raise self._not_written()
        return lost

    def _not_written(self) -> Unavailable:
        reason = self._delivery.last_error or Unavailable(f"nothing was answered for {self._out.timeout_s:g} s")
        return Unavailable(f"not written yet: {reason.message}")

    async def _sync(self) -> None:
        """Raises Unavailable."""
        begun = self.file.begin_sync()
        await sync_blocks(self._out.session, self.file.ino, self._out.timeout_s)
        self.file.synced(begun)

    async def close(self) -> None:
        """Give up what is not written."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._delivery.close()

    # ----------------------------------------------------------------------------------------------- sending

    async def _deliver(self, batch: Batch, before: asyncio.Future[DfsError | None] | None) -> None:
        try:
            delivered = await self._delivery.deliver(batch, before)
        except DfsError as error:
            self.lose(error, batch)
            return
        except OutcomeUnknown:
            unknown = InputOutput("the session was lost, and whether bytes were appended is not known")
            self.lose(unknown, batch, salvage=True)
            return
        except Exception as error:
            log.exception(event("writing failed unexpectedly", inode=self.file.ino))
            self.lose(InputOutput(f"unforeseen {type(error).__name__}; the mount's log tells more"), batch)
            return
        self._queue.remove(batch)
        self._out.budget.give(batch.size_bytes)
        self._committed(batch, delivered)
        batch.outcome.set_result(None)
        self._send_if_full()

    def lose(self, error: DfsError, since: Batch | None = None, *, salvage: bool = False) -> None:
        """Give up what is not committed, from one batch on: what came behind it would otherwise be in the file without
        it. Does nothing where there is nothing. `salvage`: store the bytes in /lost+found."""
        lost = list(dropwhile(lambda batch: since not in (None, batch), self._batches()))
        if not lost:
            return
        size_bytes = sum(batch.size_bytes for batch in lost)
        if salvage:
            self._out.salvage(self.file.attr, lost, error)
        else:
            log.error(event("writes lost", inode=self.file.ino, bytes=size_bytes, batches=len(lost), reason=error))
        self._current = None
        for batch in lost:
            if (task := self._tasks.get(batch)) is not None:  # all but the current one
                self._queue.remove(batch)
                if batch is not since:
                    task.cancel()
            batch.outcome.set_result(error)
        end = max(batch.overlay.end for batch in lost)
        self.file.lose(Loss(error, end, self._out.clock.monotonic_s()))
        self._out.content_is_off(self.file)
        self._out.lost(error)
        self._out.budget.give(size_bytes)  # last: whoever waits for room is to see that

    def _refused(self, batch: Batch) -> None:
        """Its commit is under way no more: `stat` and reads need not wait for the datanodes that are to store it."""
        batch.attempts.refused.set_result(None)
        batch.mark, batch.attempts = None, Attempts()
        self.follow_end()

    def _committed(self, batch: Batch, delivered: Delivered) -> None:
        file, answer, stored = self.file, delivered.answer, delivered.stored
        if not batch.sync and not answer.synced:
            file.committed_unsynced()
        self._out.committed(file, answer, delivered.mark)
        if stored is None or batch.attempts.lost:  # else it may be an earlier attempt's block
            file.layouts.forget()
        else:
            shift = answer.offset if batch.append else 0
            placed = [Extent(e.offset + shift, e.length, e.block, e.block_offset) for e in stored.extents]
            file.layouts.committed(answer.attr, placed, {stored.ref.block: stored.ref.nodes})
        if batch.append and answer.offset != batch.base:
            self._out.content_is_off(file)
        self.follow_end()

    def follow_end(self) -> None:
        """The file has new attributes: what was appended here goes behind their size, unless it may be within that."""
        end = self.file.attr.size
        if self._is_committing_append or not self.appends_elsewhere(end):
            return
        self._out.content_is_off(self.file)
        for batch in self._batches():
            if batch.append:
                batch.move_to(end)
            end = max(end, batch.overlay.end)
