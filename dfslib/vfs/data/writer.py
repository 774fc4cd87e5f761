"""Buffers the writes to one open file, uploads them in large blocks, and commits them in order.

    current   the batch that receives writes
    queue     sealed batches, which are uploaded and then committed in order (delivery.py)

Reads on this mount see both. A batch is dropped when its commit is acknowledged. Transient errors are retried without a
limit; callers that wait (close, fsync) have the mount's timeout.

A batch that fails permanently (no space, file too large) is lost, along with all later ones. So the file keeps a prefix
of the writes, never a later write without an earlier one. Every handle gets the error at its next write, fsync or
close. Later writes apply to the file as it is then, unless they would land after the lost bytes
(`OpenFile.check_write_after_loss`).

Linux splits a write(2) into two requests if it starts inside an uncached page and extends past it. Both halves of an
append must be in one batch, or another host's append could land between them. So a batch that may end in a first half
is sent only on demand.
"""

from __future__ import annotations

import asyncio
import logging
import math
import mmap
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import dropwhile
from typing import Any, Final, NamedTuple

from dfslib.errors import DfsError, FileTooLarge, InputOutput, Unavailable
from dfslib.model import FILE_SIZE_MAX, Attr, BlockId, Buffer, Extent, InodeId
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.layout import KnownExtents
from dfslib.peer.session.client import SessionClient
from dfslib.peer.session.deadlines import retrying
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, Loss, OpenFile
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.batch import Attempts, Batch
from dfslib.vfs.data.budget import Budget
from dfslib.vfs.data.delivery import Delivered, Delivery, Generations, OutcomeUnknown
from dfslib.wire import session as wire

log = logging.getLogger("dfs.writer")

_SEND_FROM: Final = 4 << 20
"""A batch of this size is sent if fewer than _AHEAD batches are in flight."""
_BATCH_MAX: Final = 32 << 20
"""One block. Larger batches would hold more memory per file until they are committed."""
_PIECES_MAX: Final = 8192
"""The limit of scattered writes in one batch, so that their extents fit in one frame."""
_SLICE: Final = 8 << 20
_AHEAD: Final = 2
"""With this many batches in flight, the current one is filled completely."""
_SPLIT_WRITE_S: Final = 0.5
"""The kernel delivers the second half of a split write within this time."""
_QUIET_S: Final = 0.2
"""A file is sent once it has not been written for this long. With the mount's timer and the namenode's sync of the
datanodes, that makes it durable about a second after its last write."""
_SYNC_TIMEOUTS: Final = 4
"""The datanodes get this many timeouts to sync everything that they have in memory."""


async def sync_blocks(session: SessionClient, ino: InodeId, timeout_s: float) -> None:
    """Wait until the file's committed content is durable. Raises Unavailable or the namenode's error.

    The limit is a multiple of `timeout_s`, because a sync may take longer than a tolerated namenode outage.
    """
    if timeout_s == math.inf:  # here, because a synchronous append must not be repeated as a whole
        await retrying(partial(session.call, wire.Sync(ino), patient=True))
        return
    try:
        async with asyncio.timeout(_SYNC_TIMEOUTS * timeout_s):
            await session.call(wire.Sync(ino), patient=True)
    except TimeoutError:
        raise Unavailable("timed out waiting for the datanodes to sync the file") from None


class WriterContext(NamedTuple):
    """The objects and callbacks that all writers of a mount share.

    `committed` is called after a commit, `invalidate_pages` when the kernel's pages have become wrong, and `lost` when
    buffered writes are dropped. For `salvage`, see `Salvage.add`.
    """

    session: SessionClient
    datanodes: Datanodes
    budget: Budget
    timeout_s: float
    clock: Clock
    leases: LeaseTable
    committed: Callable[[File, wire.Attributes, int], None]
    invalidate_pages: Callable[[File], None]
    locks: Generations
    lost: Callable[[DfsError], None]
    salvage: Callable[[Attr, Sequence[tuple[int, Buffer]], DfsError], None]


class Writer:
    def __init__(self, file: File, outlets: WriterContext) -> None:
        self.file = file
        self._context = outlets
        self._delivery = Delivery(
            file, outlets.locks, outlets.clock, outlets.session, outlets.datanodes, outlets.leases, self._refused
        )
        self._current: Batch | None = None
        self._written_s = 0.0
        self._queue: deque[Batch] = deque()
        self._tasks: dict[Batch, asyncio.Task[None]] = {}

    @property
    def size(self) -> int:
        """The file's size, including buffered writes."""
        return self.size_over(self.file.attr.size)

    def size_over(self, committed: int) -> int:
        """Return the size of a file of `committed` bytes with the buffered writes applied.

        It is capped: an append for which other clients have left no space fails at its commit.
        """
        for batch in self._batches():
            committed = max(committed, batch.overlay.end)
        return min(committed, FILE_SIZE_MAX)

    @property
    def pending_bytes(self) -> int:
        """The number of uncommitted bytes."""
        return sum(batch.size_bytes for batch in self._batches())

    @property
    def mtime_ns(self) -> int:
        """The time of the last uncommitted write, or 0."""
        return max((batch.mtime_ns for batch in self._batches()), default=0)

    @property
    def kills_privileges(self) -> bool:
        """Whether an uncommitted write clears setuid and setgid."""
        return any(batch.kill_privileges for batch in self._batches())

    @property
    def idle(self) -> bool:
        return self._current is None and not self._queue

    @property
    def last_outcome(self) -> asyncio.Future[DfsError | None]:
        """The outcome of the last sealed batch, which exists while `is_committing`.

        Callers that wait for commits stop at this batch, because a program may append forever.
        """
        return self._queue[-1].outcome

    @property
    def is_committing(self) -> bool:
        """Whether a commit has been requested and may have been applied."""
        return bool(self._queue) and self._queue[0].epoch is not None

    @property
    def _is_committing_append(self) -> bool:
        return self.is_committing and self._queue[0].append

    def may_be_in(self, version: int) -> bool:
        """Return whether this version may include the append that is being committed.

        Only the version from before the commit certainly lacks it. The size proves nothing, since another client may
        have truncated the file.
        """
        return self._is_committing_append and self._queue[0].attempts.version != version

    def fits(self, layout: KnownExtents) -> bool:
        """Return whether the uncommitted appends can be laid over this layout."""
        return not self.may_be_in(layout.version) and not self.appends_elsewhere(layout.size)

    def appends_elsewhere(self, committed: int) -> bool:
        """Return whether a file size of `committed` moves the uncommitted appends from their expected offsets."""
        end = committed
        for batch in self._batches():
            if batch.append and batch.base != end:
                return True
            end = max(end, batch.overlay.end)
        return False

    def overwrites_others(self, now: Attr) -> bool:
        """Return whether another client has changed the file and uncommitted writes would overwrite part of it.

        `now` holds its current attributes.
        """
        if now.version <= self.file.attr.version or self.has_made(now):
            return False
        return any(not batch.append and batch.overlay.start < now.size for batch in self._batches())

    def has_made(self, now: Attr) -> bool:
        """Return whether a commit of this writer, whose reply was lost, has set the file's current mtime."""
        return any(batch.mtime_ns == now.mtime_ns for batch in self._queue)

    def find(self, start: int, end: int) -> Iterator[tuple[int, memoryview]]:
        """Return the uncommitted parts of [start, end) in order."""
        gaps = [(start, end)]
        found: list[tuple[int, memoryview]] = []
        for batch in reversed(self._batches()):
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

    def unflushed(self) -> list[tuple[int, Buffer]]:
        """Return the uncommitted bytes with their offsets, in the order in which they must be written."""
        return _pieces_of(self._batches())

    def _batches(self) -> Sequence[Batch]:
        return self._queue if self._current is None else (*self._queue, self._current)

    # ------------------------------------------------------------------------------------------------ writing

    async def write(
        self, handle: OpenFile | None, offset: int, data: Buffer, now_ns: int, *, append: bool, kill_privileges: bool,
        uid: int | None = None,
    ) -> None:  # fmt: skip
        """Buffer a write. With `append`, it goes to wherever the end is at its commit.

        Raises FileTooLarge, or Unavailable if the buffer stays full; a write of up to 8 MiB then has no effect. A loss
        during the wait for buffer space is raised too, and counts as reported to the handle, since these bytes would
        follow the lost ones. `handle` is None for the kernel's write-back. `uid` is the writer's, if known.
        """
        view = memoryview(data)
        losses = self.file.losses
        for start in range(0, len(view), _SLICE):
            part = view[start : start + _SLICE] if len(view) > _SLICE else data
            await self._context.budget.take(len(part), at_once=self._awaits_second_half, by_kernel=handle is None)
            try:
                if self.file.losses != losses and (loss := self.file.last_loss) is not None:
                    if handle is not None:
                        handle.error = None
                    raise loss.again()
                if (self.size if append else offset + start) + len(part) > FILE_SIZE_MAX:
                    raise FileTooLarge
            except DfsError:
                self._context.budget.give(len(part))
                raise
            self._buffer(offset + start, part, now_ns, uid, append=append, kill_privileges=kill_privileges)

    def _buffer(
        self, offset: int, data: Buffer, now_ns: int, uid: int | None, *, append: bool, kill_privileges: bool
    ) -> None:
        if self._current is not None and self._current.append != append:
            self.seal()
        batch = self._current
        if batch is None:
            base = self.size if append else 0
            batch = self._current = Batch(append=append, base=base, born_s=self._context.clock.monotonic_s())
        before = batch.size_bytes
        # A batch's appends stay contiguous, even if another client has appended since the first.
        position = max(batch.base, batch.overlay.end) if append else offset
        batch.overlay.write(position, data)
        if position != offset:
            self._context.invalidate_pages(self.file)
        if overwritten := len(data) - (batch.size_bytes - before):  # such bytes count once
            self._context.budget.give(overwritten)
        batch.mtime_ns, self._written_s = now_ns, self._context.clock.monotonic_s()
        batch.kill_privileges |= kill_privileges
        if uid is not None:
            batch.caller_uid = uid
        ends_page = offset % mmap.PAGESIZE != 0 and (offset + len(data)) % mmap.PAGESIZE == 0
        is_first_part = append and ends_page and batch.first_part_s is None  # not twice in a row, so the batch is sent
        batch.first_part_s = self._written_s if is_first_part else None
        self._send_if_full()

    @property
    def _awaits_second_half(self) -> bool:
        """Whether the second half of a split append may still arrive."""
        first_part_s = None if self._current is None else self._current.first_part_s
        return first_part_s is not None and self._context.clock.monotonic_s() - first_part_s < _SPLIT_WRITE_S

    def _send_if_full(self) -> None:
        batch = self._current
        if batch is None or self._awaits_second_half:
            return
        full = batch.size_bytes >= _BATCH_MAX or len(batch.overlay) >= _PIECES_MAX
        if full or (batch.size_bytes >= _SEND_FROM and len(self._queue) < _AHEAD):
            self.seal()

    def seal(self) -> None:
        """Start sending the current batch."""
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
        """Try to commit the current batch locally, after which it cannot be rejected. Return whether that was done.

        It is not done while an earlier loss is unreported.
        """
        batch = self._current
        if batch is None or self._queue or self.file.unreported_error is not None or not batch.fits_step:
            return False
        try:
            delivered = self._delivery.commit_here(batch)
        except DfsError:  # `_deliver` reports it
            return False
        if delivered is None:
            return False
        self._current = None
        self._context.budget.give(batch.size_bytes)
        self._committed(batch, delivered)
        return True

    def seal_if_older(self, born_before_s: float) -> None:
        """Send the current batch if it was begun before this time, or its writer has paused."""
        if self._current is None or self._awaits_second_half:
            return
        if self._current.born_s < born_before_s or self._context.clock.monotonic_s() - self._written_s > _QUIET_S:
            self.seal()

    async def flush(self, *, sync: bool = False) -> DfsError | None:
        """Wait until all writes so far are committed (with `sync`, durable) or lost. Return the error of a loss.

        Raises Unavailable after the timeout. The writes then continue in the background.
        """
        if sync and self._current is not None and not self._queue and not self.file.unsynced:
            self._current.sync = True
            self.commit_here()  # needs no task if it succeeds
        elif not sync and self._current is not None and not self._current.fits_inline:
            self.commit_here()  # once sealed, it would be uploaded by itself
        self.seal()
        if self._queue and (lost := await self._wait_for(self._queue)) is not None:
            return lost
        if sync and self.file.unsynced:
            await self._sync()
        return None

    async def until_answered(self) -> None:
        """Wait until the batch being committed is accepted, rejected or lost. Raises Unavailable after the timeout."""
        ends: list[asyncio.Future[Any]] = [self._queue[0].outcome, self._queue[0].attempts.refused]
        done, _ = await asyncio.wait(ends, timeout=self._context.timeout_s, return_when=asyncio.FIRST_COMPLETED)
        if not done:
            raise self._not_written()

    async def _wait_for(self, batches: Iterable[Batch]) -> DfsError | None:
        done, late = await asyncio.wait([batch.outcome for batch in batches], timeout=self._context.timeout_s)
        lost = next((loss for one in done if (loss := one.result()) is not None), None)
        if lost is None and late:
            raise self._not_written()
        return lost

    def _not_written(self) -> Unavailable:
        reason = self._delivery.last_error or Unavailable(f"no reply for {self._context.timeout_s:g} s")
        return Unavailable(f"not written yet: {reason.message}")

    async def _sync(self) -> None:
        """Make the committed content durable. Raises Unavailable."""
        begun = self.file.begin_sync()
        await sync_blocks(self._context.session, self.file.ino, self._context.timeout_s)
        self.file.synced(begun)

    async def close(self) -> None:
        """Cancel the writes in flight."""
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
            self.lose(
                InputOutput(f"write failed with an unexpected {type(error).__name__}; see the mount's log"), batch
            )
            return
        self._queue.remove(batch)
        self._context.budget.give(batch.size_bytes)
        self._committed(batch, delivered)
        batch.outcome.set_result(None)
        self._send_if_full()

    def lose(self, error: DfsError, since: Batch | None = None, *, salvage: bool = False) -> None:
        """Drop the uncommitted batches from `since` on, or all: later ones must not reach the file without earlier
        ones.

        With `salvage`, store their bytes in /lost+found.
        """
        lost = list(dropwhile(lambda batch: since not in (None, batch), self._batches()))
        if not lost:
            return
        size_bytes = sum(batch.size_bytes for batch in lost)
        if salvage:
            self._context.salvage(self.file.attr, _pieces_of(lost), error)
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
        self.file.lose(Loss(error, end, self._context.clock.monotonic_s()))
        self._context.invalidate_pages(self.file)
        self._context.lost(error)
        self._context.budget.give(size_bytes)  # last, so that waiting writers see the loss

    def _refused(self, batch: Batch) -> None:
        """Reset a batch whose commit was rejected, so that `stat` and reads do not wait for its new upload."""
        batch.attempts.refused.set_result(None)
        batch.epoch, batch.attempts = None, Attempts()
        self.follow_end()

    def _committed(self, batch: Batch, delivered: Delivered) -> None:
        file, answer, stored = self.file, delivered.answer, delivered.stored
        if not batch.sync and not answer.synced:
            file.committed_unsynced()
        self._context.committed(file, answer, delivered.epoch)
        if batch.attempts.lost:  # the committed block may be that of a lost attempt
            file.layouts.forget()
        elif stored is not None:
            ref = stored.ref
            file.layouts.committed(answer.attr, _placed(batch, ref.block, answer), {ref.block: ref.nodes}, {})
        elif answer.block:
            data = b"".join(batch.buffers())
            file.layouts.committed(answer.attr, _placed(batch, answer.block, answer), {}, {answer.block: data})
        else:
            file.layouts.forget()
        if batch.append and answer.offset != batch.base:
            self._context.invalidate_pages(file)
        self.follow_end()

    def follow_end(self) -> None:
        """Move uncommitted appends to the file's new end, unless the new size may already include them."""
        end = self.file.attr.size
        if self.idle or self._is_committing_append or not self.appends_elsewhere(end):
            return
        self._context.invalidate_pages(self.file)
        for batch in self._batches():
            if batch.append:
                batch.move_to(end)
            end = max(end, batch.overlay.end)


def _pieces_of(batches: Iterable[Batch]) -> list[tuple[int, Buffer]]:
    return [piece for batch in batches for piece in batch.overlay.find(0, batch.overlay.end)]


def _placed(batch: Batch, block: BlockId, answer: wire.Attributes) -> list[Extent]:
    """Return the extents of a committed batch. The answer says where an append went."""
    shift = answer.offset if batch.append else 0
    return [Extent(one.offset + shift, one.length, block, one.block_offset) for one in batch.extents(block)]
