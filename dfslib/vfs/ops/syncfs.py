"""syncfs(2): all that programs have done on this mount comes to disks, also to files that they have closed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice
from typing import Final

from dfslib.errors import DfsError, InputOutput, InUse, NotFound, Unavailable
from dfslib.model import InodeId
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.data.salvage import Salvage
from dfslib.vfs.data.writer import sync_blocks
from dfslib.vfs.session.client import SessionClient
from dfslib.vfs.writeback.metadata import Completing

_UNSYNCED_MAX: Final = 1 << 16
"""Files, some 100 bytes each. Behind so many the oldest are asked about: datanodes have synced them long ago."""
_AT_A_TIME: Final = 32
"""Files that are asked about together: programs' requests are not to wait behind thousands."""


class Syncing:
    """`timeout_s`: how long a program waits for a cluster that is away."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, completing: Completing, salvage: Salvage, tasks: Tasks,
        timeout_s: float,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._completing = completing
        self._salvage = salvage
        self._tasks = tasks
        self._timeout_s = timeout_s
        self._unsynced: dict[InodeId, int] = {}
        """Files of which something may be in the datanodes' memory only, with the number of their last commit."""
        self._commits = 0
        self._is_trimming = False
        self._lost: DfsError | None = None
        """Why something did not come to the datanodes' disks, until a program is told."""
        self._losses_told = 0

    async def flush(self) -> bytes:
        """See mounted.FLUSH_XATTR."""
        failed = await self._files.flush_all()
        if not await self._flush_changes() or self._files.are_being_written:
            raise InUse("not all is written yet")
        if failed or self._completing.lost:
            raise InputOutput("something is lost")
        return b""

    def committed(self, ino: InodeId) -> None:
        """A file has got bytes that may be in the datanodes' memory only."""
        self._commits += 1
        self._unsynced[ino] = self._commits
        if len(self._unsynced) > _UNSYNCED_MAX and not self._is_trimming:
            self._is_trimming = True
            self._tasks.spawn(self._trim(), "sync the oldest")

    def lost(self, error: DfsError) -> None:
        """Bytes of a file are lost. As on Linux, the next `sync` tells of it, whoever else was told."""
        self._lost = error

    async def sync(self) -> None:
        """Raises Unavailable in an outage or where the namenode is full, and once why something is lost."""
        failures = await self._files.flush_all()
        if not await self._flush_changes():
            raise Unavailable("the namenode does not take what was done")
        await self._sync_files(list(self._unsynced))
        lost, self._lost = self._lost, None
        if self._losses_told < self._completing.losses:
            self._losses_told = self._completing.losses
            lost = InputOutput("something that was done is lost: the mount's log tells what")
        if (error := lost or next(iter(failures), None)) is not None:
            raise error.again()

    async def _flush_changes(self) -> bool:
        """Return whether salvaged writes and local changes have reached the namenode in time."""
        return not await self._salvage.flush(self._timeout_s) and await self._completing.flush(self._timeout_s)

    async def _trim(self) -> None:
        try:
            with suppress(DfsError):  # it may pass, and they are asked about again
                await self._sync_files(list(islice(self._unsynced, _UNSYNCED_MAX // 16)))
        finally:
            self._is_trimming = False

    async def _sync_files(self, files: list[InodeId]) -> None:
        """Raises what may pass."""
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
