"""Stores buffered writes in /lost+found when an eviction keeps them from going to their file.

That happens if the lock that guarded the file went to another host, if others have rewritten or removed the file, or if
it is unknown whether an append was committed. The new file has only those bytes, at their offsets.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

from dfslib.errors import DfsError
from dfslib.model import Attr, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.data.batch import Batch
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import KERNEL_PID, Caller
from dfslib.vfs.writeback.lost_found import LostFound
from dfslib.wire import session as wire

log = logging.getLogger("dfs.writer")

_RETRY_S: Final = 1.0
_MOUNT: Final = Caller(0, 0, KERNEL_PID)
"""No program makes these writes."""

T = TypeVar("T")


class _Writes(NamedTuple):
    file: Attr
    path: str
    batches: Sequence[Batch]
    reason: DfsError


class Salvage:
    """Stores one file at a time, because files share directories that may have to be created. `mount` is its name."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, tasks: Tasks, path_to: Callable[[InodeId], str], mount: str
    ) -> None:
        self._session = session
        self._files = files
        self._tasks = tasks
        self._path_to = path_to
        self._mount = mount
        self._queue: deque[_Writes] = deque()
        self._storing: asyncio.Task[None] | None = None

    def add(self, file: Attr, batches: Sequence[Batch], reason: DfsError) -> None:
        self._queue.append(_Writes(file, self._path_to(file.ino), batches, reason))
        if self._storing is None:
            self._storing = self._tasks.spawn(self._store_all(), "salvage")

    async def flush(self, limit_s: float) -> int:
        """Wait up to `limit_s` until everything is stored. Return how many files are left."""
        if self._storing is not None:
            await asyncio.wait([self._storing], timeout=limit_s)
        return len(self._queue) + (self._storing is not None)

    async def _store_all(self) -> None:
        try:
            while self._queue:
                await self._store(self._queue.popleft())
        finally:
            self._storing = None
        self._session.force_reconnect()  # drops the caches: the namenode does not notify a mount of its own changes

    async def _store(self, writes: _Writes) -> None:
        size_bytes = sum(batch.size_bytes for batch in writes.batches)
        fields = {"path": writes.path, "inode": writes.file.ino, "bytes": size_bytes, "reason": writes.reason}
        try:
            copy, stored = await LostFound(self._request, self._mount).new_file(writes.path, writes.file)
            await _retrying(partial(self._write, copy, writes.batches))
        except DfsError as error:
            log.error(event("writes lost", **fields, lost_found=error))  # noqa: TRY400
        else:
            log.error(event("conflicting writes stored in lost+found", stored=stored, **fields))

    async def _request(self, operation: wire.Operation) -> wire.Result:
        return await _retrying(partial(self._session.call, operation, patient=True))

    async def _write(self, copy: InodeId, batches: Sequence[Batch]) -> None:
        _, handle = await self._files.open(copy, os.O_WRONLY, kill_privileges=False)
        try:
            for batch in batches:
                for offset, data in batch.overlay.find(0, batch.overlay.end):
                    await self._files.write(_MOUNT, handle, offset, data, append=False, kill_privileges=False)
            await self._files.fsync(handle)
        finally:
            self._files.release(handle)


async def _retrying(attempt: Callable[[], Awaitable[T]]) -> T:
    """Retry through outages. Raises permanent errors."""
    while True:
        try:
            return await attempt()
        except DfsError as error:
            if not error.retryable:
                raise
        await asyncio.sleep(_RETRY_S)
