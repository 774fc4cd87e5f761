"""Makes a batch of writes part of its file: uploads its bytes to the datanodes, then commits at the namenode.

Several batches of a file may upload concurrently. Each is committed after its predecessor, and never if that was lost.
Transient errors are retried without a time limit.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

from dfslib.errors import (
    BlockGone,
    ChecksumMismatch,
    ConditionFailed,
    DfsError,
    InputOutput,
    LockLost,
    SessionLost,
)
from dfslib.model import BlockRef, Extent, InodeId
from dfslib.peer.blocks.datanodes import Datanodes
from dfslib.peer.blocks.grants import BlockGrants
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.backoff import Backoff
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.batch import Batch
from dfslib.wire import session as wire

log = logging.getLogger("dfs.writer")

_RETRY_FIRST_S: Final = 0.1
_RETRY_MAX_S: Final = 5.0
_KNOWN_S: Final = 570.0
"""The namenode remembers a request's outcome for ten minutes. This leaves a margin."""
_ATTEMPT_S: Final = 60.0
"""Another attempt is made only if this much of that time is left."""
_ATTEMPTS_MAX: Final = 64
_UNEXPECTED_RETRIES: Final = 5
"""The retry limit for errors that may or may not be transient."""


class Stored(NamedTuple):
    """The block in which a batch was stored, and its extents."""

    extents: list[Extent]
    ref: BlockRef


class Delivered(NamedTuple):
    """A committed batch. `stored` is None if the bytes were sent inline. For `epoch`, see `Batch.epoch`."""

    answer: wire.Attributes
    stored: Stored | None
    epoch: int


class OutcomeUnknown(Exception):
    """It is unknown whether an append was committed, so a retry could duplicate it."""


class Generations(Protocol):
    """The generations of this mount's file locks, which fence its writes."""

    def generation(self, ino: InodeId) -> int:
        """Return the generation under which the mount writes to the file now."""
        ...

    def refused(self, ino: InodeId, generation: int) -> bool:
        """Handle a write rejected under this generation. Return whether the lock is lost.

        If not, it was released since, and the write may be retried under the current generation.
        """
        ...


class Delivery:
    """Delivers one file's batches. `refused` is called for an uncommitted batch that must be uploaded again."""

    def __init__(
        self, file: File, locks: Generations, clock: Clock, session: SessionClient, datanodes: Datanodes,
        leases: LeaseTable, refused: Callable[[Batch], None],
    ) -> None:  # fmt: skip
        self._file = file
        self._ino = file.ino
        self._locks = locks
        self._clock = clock
        self._session = session
        self._leases = leases
        self._refused = refused
        self._grants = BlockGrants(wire.Allocate(file.ino), session.call, datanodes)
        self.last_error: DfsError | None = None
        """The error that delays the current write."""

    async def deliver(self, batch: Batch, before: asyncio.Future[DfsError | None] | None) -> Delivered:
        """Upload and commit a batch. `before` is the outcome of the previous batch.

        Raises OutcomeUnknown or a permanent error. After such an error or a cancellation, the batch is not part of the
        file and its block is abandoned.
        """
        backoff, unexpected = Backoff(_RETRY_FIRST_S, _RETRY_MAX_S), 0
        while True:
            try:
                return await self._try(batch, before)
            except BlockGone as error:
                self.last_error = error
                if not batch.attempts.lost:
                    self._refused(batch)
                continue
            except DfsError as error:
                if not error.retryable and not isinstance(error, InputOutput | ChecksumMismatch):
                    raise
                unexpected += not error.retryable
                if unexpected > _UNEXPECTED_RETRIES:
                    raise
                self.last_error, delay_s = error, backoff.next_s()
                log.warning(event("write delayed", inode=self._ino, reason=str(error), again_in_s=delay_s))
            await asyncio.sleep(delay_s)

    def commit_here(self, batch: Batch) -> Delivered | None:
        """Commit a batch locally if the file is private to this mount, or return None. Raises the namenode's errors."""
        if not self._session.takes_write(self._ino, sync=batch.sync):
            return None
        operation = self._operation(batch, None, self._locks.generation(self._ino), 0)
        answer = self._session.at_once(operation)
        assert answer is None or isinstance(answer, wire.Attributes)
        return None if answer is None else Delivered(answer, None, self._leases.epoch)

    async def close(self) -> None:
        await self._grants.close()

    async def _try(self, batch: Batch, before: asyncio.Future[DfsError | None] | None) -> Delivered:
        stored: Stored | None = None
        committed = False
        try:
            if not batch.fits_inline:
                ref = await self._grants.store(batch.buffers(), sync=batch.sync)
                stored = Stored(list(batch.extents(ref.block)), ref)
            if before is not None:
                await asyncio.wait([before])  # awaiting it directly would pass a cancellation on to its other waiters
                if (lost := before.result()) is not None:
                    raise lost
            if batch.epoch is None:
                batch.epoch = self._leases.epoch
            answer = await self._commit(batch, stored)
            committed = True
            return Delivered(answer, stored, batch.epoch)
        finally:
            if stored is not None and not committed:
                self._grants.abandon(stored.ref.block)

    async def _commit(self, batch: Batch, stored: Stored | None) -> wire.Attributes:
        """Commit the batch. This waits through outages, so the outcome is known unless the session is lost."""
        if batch.append:
            batch.attempts.begin(self._clock.monotonic_s(), self._clock.wall_ns(), self._file.attr.version)
        while True:
            generation = self._locks.generation(self._ino)
            version, limit_s = self._condition(batch)
            operation = self._operation(batch, stored, generation, version)
            try:
                async with asyncio.timeout(limit_s):
                    answer = await self._session.call(operation, patient=True)
            except LockLost:
                if self._locks.refused(self._ino, generation):
                    raise
                continue
            except SessionLost as lost:
                if batch.append:
                    batch.attempts.lost.append(lost.request)
                raise
            except ConditionFailed:
                return await self._find_lost_append(batch)
            except TimeoutError:
                raise OutcomeUnknown from None
            assert isinstance(answer, wire.Attributes)
            return answer

    async def _find_lost_append(self, batch: Batch) -> wire.Attributes:
        """Return the reply to an attempt that the namenode has forgotten, if the file's mtime and size show that it was
        the last change. Raises OutcomeUnknown otherwise."""
        answer = await self._session.call(wire.GetAttr(self._ino), patient=True)
        assert isinstance(answer, wire.Attributes)
        if (answer.attr.mtime_ns, answer.attr.size) != (batch.mtime_ns, batch.overlay.end):
            raise OutcomeUnknown
        return wire.Attributes(answer.attr, offset=batch.base)

    def _operation(
        self, batch: Batch, stored: Stored | None, generation: int, version: int
    ) -> wire.Write | wire.Commit:
        if stored is None:
            return wire.Write(
                self._ino,
                batch.inline_pieces(),
                batch.append,
                batch.sync,
                batch.mtime_ns,
                batch.kill_privileges,
                generation,
                list(batch.attempts.lost),
                version,
                batch.caller_uid,
            )
        return wire.Commit(
            self._ino,
            stored.extents,
            [stored.ref],
            batch.append,
            batch.mtime_ns,
            batch.kill_privileges,
            generation=generation,
            repeats=list(batch.attempts.lost),
            caller_uid=batch.caller_uid,
            version=version,
        )

    def _condition(self, batch: Batch) -> tuple[int, float | None]:
        """Return the version that the file must have (0 for any), and the attempt's time limit.

        An append from a lost session must not be applied twice. The namenode remembers it for some minutes; after that,
        only an unchanged version proves that it was not applied. Raises OutcomeUnknown after too many lost attempts.
        """
        attempts = batch.attempts
        if not attempts.lost:
            return 0, None
        if len(attempts.lost) > _ATTEMPTS_MAX:
            raise OutcomeUnknown
        left_s = _KNOWN_S - attempts.age_s(self._clock.monotonic_s(), self._clock.wall_ns())
        return (0, left_s) if left_s > _ATTEMPT_S else (attempts.version, None)
