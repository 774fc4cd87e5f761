"""syncfs(2): makes all changes on this mount durable, including writes to files that have been closed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice
from typing import Final

from dfslib.errors import DfsError, InputOutput, InUse, NotFound, Unavailable
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.data.salvage import Salvage
from dfslib.vfs.data.writer import sync_blocks
from dfslib.vfs.writeback.metadata import MetadataWriteback

_UNSYNCED_MAX: Final = 1 << 16
"""The limit of tracked files, of about 100 bytes each. Beyond it the oldest are synced, which is cheap by then."""
_AT_A_TIME: Final = 32
"""The limit of concurrent sync requests, so that programs' requests do not queue up after thousands of them."""


class Syncer:
    """Tracks unsynced files. `timeout_s` is how long a program waits for an unreachable cluster."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, writeback: MetadataWriteback, salvage: Salvage, tasks: Tasks,
        timeout_s: float,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._writeback = writeback
        self._salvage = salvage
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._unsynced: dict[InodeId, int] = {}
        """Files whose content may be only in the datanodes' memory, with the number of their last commit."""
        self._commits = 0
        self._is_trimming = False
        self._lost: DfsError | None = None
        """The error of a lost write, until a `sync` reports it."""
        self._losses_reported = 0

    async def flush(self) -> bytes:
        """See `filesystem.FLUSH_XATTR`."""
        failed = await self._files.flush_all()
        if not await self._flush_changes() or self._files.are_being_written:
            raise InUse("some changes are not flushed yet; try again")
        if failed or self._writeback.lost:
            raise InputOutput("some changes were lost; see the mount's log")
        return b""

    def committed(self, ino: InodeId) -> None:
        """Record a commit whose bytes may be only in the datanodes' memory."""
        self._commits += 1
        self._unsynced[ino] = self._commits
        if len(self._unsynced) > _UNSYNCED_MAX and not self._is_trimming:
            self._is_trimming = True
            self._tasks.spawn(self._trim(), "sync the oldest")

    def lost(self, error: DfsError) -> None:
        """Record a lost write. As on Linux, the next `sync` reports it even if a handle already has."""
        self._lost = error

    async def sync(self) -> None:
        """Sync everything. Raises Unavailable in an outage or if the namenode is full, and reports a loss once."""
        failures = await self._files.flush_all()
        if not await self._flush_changes():
            raise Unavailable("cannot flush pending changes: the namenode is unreachable or its disk is full")
        await self._sync_files(list(self._unsynced))
        lost, self._lost = self._lost, None
        if self._losses_reported < self._writeback.losses:
            self._losses_reported = self._writeback.losses
            lost = InputOutput("some changes were lost; see the mount's log")
        if (error := lost or next(iter(failures), None)) is not None:
            raise error.again()

    async def _flush_changes(self) -> bool:
        """Return whether salvaged writes and local changes have reached the namenode in time."""
        return not await self._salvage.flush(self._timeout_s) and await self._writeback.flush(self._timeout_s)

    async def _trim(self) -> None:
        try:
            with suppress(DfsError):  # transient, and the files stay tracked
                await self._sync_files(list(islice(self._unsynced, _UNSYNCED_MAX // 16)))
        finally:
            self._is_trimming = False

    async def _sync_files(self, files: list[InodeId]) -> None:
        """Sync these files. Raises transient errors, and records permanent ones as losses."""
        for first in range(0, len(files), _AT_A_TIME):
            some = map(self._sync_file, files[first : first + _AT_A_TIME])
            for error in await asyncio.gather(*some, return_exceptions=True):
                if error is not None:
                    raise error

    async def _sync_file(self, ino: InodeId) -> None:
        commit = self._unsynced.get(ino)
        try:
            with suppress(NotFound):
                await sync_blocks(self._session, ino, self._timeout_s)
        except DfsError as error:
            if error.retryable:
                raise
            self.lost(error)
        if self._unsynced.get(ino) == commit:
            self._unsynced.pop(ino, None)
