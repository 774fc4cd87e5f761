"""The queue of operations that were applied locally. It flushes them to the namenode in order, in batches."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final, Protocol

from msgspec import Struct

from dfslib.errors import BlockGone, DfsError, InputOutput, NoSpace, SessionLost
from dfslib.model import Attr, Buffer, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.writeback.replay import Replay, is_truncation, located, paths_of
from dfslib.vfs.writeback.unclaimed_opens import UnclaimedOpens
from dfslib.wire import session as wire
from dfslib.wire.quotas import Amount

log = logging.getLogger("dfs.leases")

UNFLUSHED_MAX: Final = 1024
"""Programs wait when this many operations are queued."""
_QUEUED_BYTES_MAX: Final = 8 << 20
_BATCH_BYTES_MAX: Final = 2 << 20
"""The limit of file content in one batch. It must fit in a frame, in case the datanodes do not accept it."""
_PIECE_BYTES: Final = 32
"""What each piece of a write adds to a frame, beside its data."""
_COLLECT_S: Final = 0.05
"""How long operations are collected before a flush, unless a caller waits for them."""
_RETRY_FIRST_S: Final = 0.05
_RETRY_MAX_S: Final = 5.0
_UNEXPECTED_RETRIES: Final = 12
"""The retry limit for errors that may or may not be transient. It lasts about half a minute."""
_LAST_MAX: Final = 8 * UNFLUSHED_MAX
"""More inodes than a full queue can touch."""


QueuedWrite = tuple[Attr, str, list[tuple[int, Buffer]]]
"""A file, its path, and bytes with their offsets."""
Rescue = Callable[[list[QueuedWrite], DfsError], None]
"""Receives the writes that a replay could store nowhere in the cluster, and the reason."""


class Uploads(Protocol):
    def uploaded(
        self, steps: list[wire.Step], files: Mapping[InodeId, Attr]
    ) -> AbstractAsyncContextManager[list[wire.Step]]:
        """Store large or many writes on the datanodes' disks, and yield the steps with a `Commit` in place of each.

        `files` has the attributes of the written files. The block is abandoned if the body raises. Raises DfsError.
        """


class Opens(Protocol):
    @property
    def unclaimed(self) -> UnclaimedOpens: ...

    def keep_receipt(self, ino: InodeId, receipt: str) -> None:
        """Store the reclaim token of a file that a flush has left open."""


class _Queued(Struct, frozen=True, gc=False):
    """A step, with what a replay or lost+found needs to know about it."""

    step: wire.Step
    attr: Attr | None
    """The attributes of the inode that it has created, written or truncated."""
    base: int
    """The offset that the pieces of a write are relative to."""
    size: int
    """The bytes that its file content takes in a frame."""


class OperationQueue:
    """The unflushed operations, as `wire.Step`. Implements `replay.Channel`. `mount` is the mount's name."""

    def __init__(
        self, session: SessionClient, tasks: Tasks, uploads: Uploads, opens: Opens, names: Dentries, mount: str,
        rescue: Rescue,
    ) -> None:  # fmt: skip
        self._rescue = rescue
        self._opens = opens
        self._uploads = uploads
        self._may_upload = True
        """False from a failed upload until the queue is empty, so that only one batch waits for it."""
        self._mount = mount
        self._session = session
        self._tasks = tasks
        self._names = names
        self._lost: OrderedDict[InodeId, DfsError] = OrderedDict()
        """The error of each inode that has lost a change, until it is reported to a program."""
        self._steps: deque[_Queued] = deque()
        self._bytes = 0
        """The bytes of file content in the queue."""
        self._count = 0
        """The number of steps ever queued, which is also the sequence number of the last one."""
        self._last_change = 0
        """The last step other than an open or close."""
        self._last: OrderedDict[InodeId, int] = OrderedDict()
        """The last step that touched each inode."""
        self._floor = 0
        """Steps up to this one are no longer recorded in `_last`."""
        self._waited_for = 0
        """The last step whose flush a caller is waiting for."""
        self._urged = asyncio.Event()
        self._flusher: asyncio.Task[None] | None = None
        self._progress: asyncio.Event = asyncio.Event()
        self._delay: DfsError | None = None
        """Why the namenode does not accept the steps at the moment."""
        self._refusals = 0
        """How many flushes have been delayed."""
        self._is_replaying = False
        """The namenode has refused some of them. Nothing counts as flushed until the replay is over."""
        self._paths: dict[InodeId, str] = {}
        """Where the steps took place, noted when the connection ended: the mount forgets its names then."""
        self._broken: dict[InodeId, DfsError] = {}
        """Inodes that are not in the state that later steps of the replay expect, with the cause."""
        self._loss: DfsError | None = None
        """The error of the last step that the replay could not even store elsewhere."""
        self._created_after_loss: set[InodeId] = set()
        """The inodes created by steps after that loss."""
        self._unexpected = 0
        """Unexpected errors since the last successful flush."""
        self.losses = 0
        """The total number of steps that have conflicted or were lost."""
        self.reserved: Final[deque[wire.Numbers]] = deque(maxlen=wire.RESERVATIONS_MAX)
        """The latest reservations of inode numbers that a flush must prove."""
        self.write_bytes_max = 0
        """The most file content that a new step may carry."""

    def __len__(self) -> int:
        return len(self._steps)

    @property
    def has_capacity(self) -> bool:
        """Whether another step may be queued: the queue is not full, and the namenode accepts flushes."""
        return self._delay is None and len(self._steps) < UNFLUSHED_MAX and self._bytes < _QUEUED_BYTES_MAX

    def opens(self) -> Mapping[InodeId, int]:
        """Return the net number of opens of each file among the steps."""
        counts: Counter[InodeId] = Counter()
        for one in self._steps:
            counts[one.step.ino] += one.step.opens
        return {ino: count for ino, count in counts.items() if count}

    def note_space(self, has_room: bool) -> None:
        """Record whether the namenode allows steps to carry file content."""
        self.write_bytes_max = wire.STEP_BYTES_MAX if has_room else 0

    def note_direct_write(self) -> None:
        """Allow small writes after one that was not queued has succeeded. That does not show that datanodes exist."""
        self.write_bytes_max = max(self.write_bytes_max, wire.DEFERRED_MAX)

    def made(self) -> set[InodeId]:
        """Return the inodes that the steps create."""
        return set(_attrs(self._steps, wire.Create))

    def growth(self, project: InodeId) -> Amount:
        """Return the most that the steps add to a project."""
        inside = [one.step.operation for one in self._steps if one.attr is not None and one.attr.project == project]
        size = sum(one.size for one in inside if isinstance(one, wire.Write))
        return Amount(size, sum(isinstance(one, wire.Create) for one in inside))

    def removed(self) -> set[InodeId]:
        """Return the inodes that the steps may leave without a name."""
        steps = (one.step for one in self._steps if not isinstance(one.step.operation, wire.Write | wire.SetAttr))
        return set(map(_destroyed, steps)) - {wire.NOTHING}

    def raise_lost(self, ino: InodeId) -> None:
        """Raise the error of a lost change of the inode, once."""
        if (error := self._lost.pop(ino, None)) is not None:
            self._tasks.spawn(self.report_lost(), "report losses")
            raise error.again()

    @property
    def lost(self) -> int:
        """The number of files with unreported errors."""
        return len(self._lost)

    async def report_lost(self) -> None:
        """Send the number of files with unreported errors to the namenode."""
        with suppress(DfsError):  # the number is only informational
            await self._session.ask(wire.Follow([], lost=self.lost))

    def mark(self) -> int:
        """Return the sequence number to take before a request, for `have_touched`."""
        return self._count

    def have_touched(self, ino: InodeId, mark: int) -> bool:
        """Return whether a step after `mark`, or an unflushed one, may have touched the inode."""
        return self._floor > mark or self._last.get(ino, 0) > min(mark, self._count_flushed)

    def note_paths(self) -> None:
        """Remember where the steps took place, for a replay."""
        for one in self._steps:
            for ino in located(one.step):
                if ino not in self._paths:
                    self._paths[ino] = self._names.path_to(ino)

    def unflushed_writes(self) -> Iterator[QueuedWrite]:
        """Yield the file, its path and the bytes with their offsets for each write that no truncation follows."""
        self.note_paths()
        files = _attrs(self._steps, wire.Write)
        emptied_at = {one.step.ino: at for at, one in enumerate(self._steps) if is_truncation(one.step)}
        for at, one in enumerate(self._steps):
            if isinstance(write := one.step.operation, wire.Write) and at > emptied_at.get(write.ino, -1):
                pieces: list[tuple[int, Buffer]] = [(one.base + piece.offset, piece.data) for piece in write.pieces]
                yield files[write.ino], self._paths[write.ino], pieces

    def add(self, step: wire.Step, attr: Attr | None = None, base: int = 0) -> None:
        """Queue a step. For `attr` and `base`, see `_Queued`."""
        write = step.operation
        size = write.size + _PIECE_BYTES * len(write.pieces) if isinstance(write, wire.Write) else 0
        self._steps.append(_Queued(step, attr, base, size))
        self._bytes += size
        self._count += 1
        replaced = () if step.replaced == wire.NOTHING else (step.replaced,)  # it may have another name, or be open
        for ino in (*_touched(step), *replaced):
            self._last[ino] = self._last_change = self._count
            self._last.move_to_end(ino)
        while len(self._last) > _LAST_MAX:
            self._floor = self._last.popitem(last=False)[1]
        if self._flusher is None:
            self._flusher = self._tasks.spawn(self._flush(), "flush operations")
        elif self._has_full_batch:
            self._urged.set()

    async def until_flushed(self, inodes: Iterable[InodeId] | None = None, *, fail_if_full: bool = False) -> None:
        """Wait until the queued steps on these inodes, or all if None, are flushed or lost.

        With `fail_if_full`, raise NoSpace instead of waiting if the namenode's disk is full.
        """
        last = self._count
        if inodes is not None:
            last = max((self._last.get(ino, 0) for ino in inodes), default=0)
        await self._until(last, fail_if_full=fail_if_full)

    async def until_changes_flushed(self) -> None:
        """Wait until all changes are flushed or lost. Raises NoSpace.

        Trailing opens and closes are not waited for: they do not matter once the mount has ended.
        """
        await self._until(self._last_change, fail_if_full=True)

    async def _until(self, last: int, *, fail_if_full: bool) -> None:
        refusals = self._refusals
        if self._count_flushed < last:
            self._waited_for = max(self._waited_for, last)
            self._urged.set()
        while self._count_flushed < last or self._is_replaying:
            if fail_if_full and self._refusals > refusals and isinstance(self._delay, NoSpace):
                raise self._delay.again()
            await self._progress.wait()

    @property
    def _count_flushed(self) -> int:
        return self._count - len(self._steps)

    @property
    def _is_urgent(self) -> bool:
        return self._waited_for > self._count_flushed or self._has_full_batch

    @property
    def _has_full_batch(self) -> bool:
        """Whether a full batch is queued."""
        return len(self._steps) >= wire.STEPS_MAX or self._bytes >= _BATCH_BYTES_MAX

    async def _flush(self) -> None:
        try:
            while self._steps:
                if not self._is_urgent:
                    await self._pause(_COLLECT_S)
                some = self._next_batch()
                try:
                    await self._send_batch(some)
                except DfsError as error:
                    log.warning(event("replaying unflushed changes", changes=len(self._steps), reason=error))
                    await self._replay()
                else:
                    self._remove_first(len(some))
                self._unexpected = 0
                self._wake_waiters()
            self._paths.clear()
        finally:
            self._flusher, self._may_upload = None, True

    async def _send_batch(self, batch: list[_Queued]) -> None:
        """Like `follow`, but send large or many writes straight to the datanodes.

        If that fails, the namenode keeps their bytes until the datanodes accept them. Programs have closed these files,
        so they must not be lost, and waiting would also hold up the removals that free space.
        """
        steps = [one.step for one in batch]
        repeats: list[str] = []
        is_uploaded = False
        try:
            if self._may_upload:
                async with self._uploads.uploaded(steps, _attrs(batch, wire.Write)) as commits:
                    is_uploaded = True
                    await self.follow(commits, repeats)
                return
        except DfsError as error:
            if is_uploaded and not isinstance(error, BlockGone):
                raise
            log.warning(event("sending closed files through the namenode", reason=error))
            self._may_upload = is_uploaded
        await self.follow(steps, repeats)

    async def _replay(self) -> None:
        """Apply all steps one by one. What the mount has cached is wrong before that, and again after it, since the
        namenode does not notify a mount of its own changes."""
        self._is_replaying = True
        self.note_paths()
        self._session.force_reconnect()
        written, created = _attrs(self._steps, wire.Write, wire.SetAttr), _attrs(self._steps, wire.Create)
        replay = Replay(self, self._mount, self._paths, written, created, self._note_error)
        writes = list(self.unflushed_writes())
        try:
            for left in reversed(range(len(self._steps))):
                step = self._steps[0].step
                try:
                    if (error := self._skip_reason(step)) is not None:
                        raise error.again()
                    await replay.apply(step)
                except DfsError as error:
                    self._lose(step, error)
                if not left:  # callers wait only while there are steps
                    if self._loss is not None:
                        self._rescue([one for one in writes if one[0].ino in self._broken], self._loss)
                    await replay.finish()
                    await self.report_lost()
                self._remove_first(1)
        finally:
            self._broken.clear()
            self._loss, self._is_replaying = None, False
        self._session.force_reconnect()

    async def _pause(self, limit_s: float) -> None:
        """Sleep for up to `limit_s`, or until a flush becomes urgent."""
        self._urged.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                await self._urged.wait()

    def _wake_waiters(self) -> None:
        """Wake the callers that wait for a flush."""
        self._progress.set()
        self._progress = asyncio.Event()

    def _skip_reason(self, step: wire.Step) -> DfsError | None:
        """Return the error for which a step must be skipped after a loss, or None.

        A file that lost its content must not replace another. A file from before the loss must not be destroyed,
        because the lost file may have been its copy.
        """
        if self._loss is None:
            return None
        if (destroyed := _destroyed(step)) != wire.NOTHING and destroyed not in self._created_after_loss:
            return self._loss
        return next((self._broken[ino] for ino in _touched(step) if ino in self._broken), None)

    def _lose(self, step: wire.Step, error: DfsError) -> None:
        """Drop a step. The replay continues without it and without the steps that depend on it."""
        operation = step.operation
        kind = type(operation).__name__
        log.error(event("change lost", step=kind, **paths_of(step, self._paths), inode=step.ino, reason=error))
        if self._skip_reason(step) is None:  # it does not follow from another loss
            self._loss = error
            self._created_after_loss = self.made()
        if isinstance(operation, wire.Create | wire.Write | wire.SetAttr):
            self._broken[step.ino] = error
        self._note_error(step, error)

    def _note_error(self, step: wire.Step, error: DfsError) -> None:
        """Make the next fsync fail on each inode that the step touches."""
        self.losses += 1
        for ino in _touched(step):
            self._lost[ino] = error
        while len(self._lost) > _LAST_MAX:
            self._lost.popitem(last=False)

    def _next_batch(self) -> list[_Queued]:
        """Return the next batch."""
        some: list[_Queued] = []
        size = 0
        for one in self._steps:
            size += one.size
            if len(some) == wire.STEPS_MAX or (some and size > _BATCH_BYTES_MAX):
                break
            some.append(one)
        return some

    def _remove_first(self, count: int) -> None:
        for _ in range(count):
            self._bytes -= self._steps.popleft().size

    async def follow(self, steps: list[wire.Step], repeats: list[str] | None = None) -> None:
        """Make the namenode apply all of these steps exactly once. If this raises, it has applied none.

        `repeats` holds earlier attempts in lost sessions, and receives those of this call.
        """
        repeats = [] if repeats is None else repeats

        def make() -> wire.Follow:
            return wire.Follow(steps, repeats, max(0, len(self._steps) - len(steps)), self.lost, list(self.reserved))

        answer = await self._send_with_retries(make, repeats)
        assert isinstance(answer, wire.Followed)
        self.note_space(answer.has_room)
        for ino, receipt in answer.receipts.items():
            self._opens.keep_receipt(ino, receipt)

    async def request(self, operation: wire.Operation) -> wire.Result:
        return await self._send_with_retries(lambda: operation, [])

    async def _send_with_retries(self, make: Callable[[], wire.Operation], repeats: list[str]) -> wire.Result:
        """Send a request until it succeeds or fails permanently. Attempts in lost sessions are added to `repeats`."""
        backoff = Backoff(_RETRY_FIRST_S, _RETRY_MAX_S)
        while True:
            try:
                answer = await self._session.ask(make(), patient=True)
            except SessionLost as error:
                repeats.append(error.request)
            except DfsError as error:
                self._unexpected += isinstance(error, InputOutput)
                may_retry = isinstance(error, InputOutput) and self._unexpected <= _UNEXPECTED_RETRIES
                # Programs have already closed these files, so wait for space on the namenode's disk.
                if not (error.retryable or isinstance(error, NoSpace) or may_retry):
                    self._delay = None
                    raise
                self._delay = error
                self._refusals += 1
                self._wake_waiters()
                delay_s = backoff.next_s()
                log.warning(event("flush delayed", changes=len(self._steps), reason=error, again_in_s=delay_s))
                await (asyncio.sleep if may_retry else self._pause)(delay_s)  # waiters must not use up the attempts
            else:
                self._delay = None
                return answer


def _touched(step: wire.Step) -> tuple[InodeId, ...]:
    """Return the inodes that the step changes."""
    operation = step.operation
    if isinstance(operation, wire.Rename):
        return step.ino, operation.parent, operation.new_parent
    if isinstance(operation, (wire.SetAttr, wire.Write, wire.Commit)):
        return (step.ino,)
    if isinstance(operation, (wire.Open, wire.Close)):
        return ()
    return step.ino, operation.parent


def _destroyed(step: wire.Step) -> InodeId:
    """Return the file whose content the step may destroy, or NOTHING."""
    if isinstance(step.operation, wire.Rename) and step.operation.exchange:
        return wire.NOTHING
    return step.ino if isinstance(step.operation, wire.Unlink) else step.replaced


def _attrs(queued: Iterable[_Queued], *kinds: type) -> dict[InodeId, Attr]:
    """Return the latest attributes of the inodes that steps of these kinds create, write or truncate."""
    return {one.step.ino: one.attr for one in queued if one.attr is not None and isinstance(one.step.operation, kinds)}
