"""The mount's part in sharing an open file with other hosts: it answers probes and keeps direct writes coherent.

The namenode decides which hosts may execute, write and map a file (namenode/sessions/sharing.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from dfslib.errors import DfsError, InputOutput, Unavailable
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import OpenFile
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Lock
from dfslib.vfs.locks import wal_index
from dfslib.vfs.locks.manager import Locks
from dfslib.wire.open_modes import OpenMode, Probe, Probed

log = logging.getLogger("dfs.sharing")

_CLOSING_S: Final = 1.0
"""A file whose close takes longer counts as still open. The namenode waits twice as long for the reply."""


class Sharing:
    def __init__(self, session: SessionClient, files: OpenFiles, locks: Locks, kernel: KernelCache) -> None:
        self._session = session
        self._files = files
        self._locks = locks
        self._kernel = kernel
        self.receive_closes: Callable[[InodeId], Awaitable[None]] | None = None
        """See `FileSystem.when_probed`."""

    async def answer(self, probe: Probe) -> None:
        """Finish the closes of a file that programs have already made, and report how it is still open."""
        modes = list(OpenMode)
        with suppress(TimeoutError, Unavailable):
            async with asyncio.timeout(_CLOSING_S):
                modes = await self._modes_after_closes(probe.ino)
        try:
            await self._session.ask(Probed(probe.number, modes))
        except DfsError as error:  # the namenode goes by what it has recorded
            log.info(event("cannot answer a probe", inode=probe.ino, reason=error))

    async def _modes_after_closes(self, ino: InodeId) -> list[OpenMode]:
        if self.receive_closes is not None:
            await self.receive_closes(ino)
        await self._locks.until_closed(ino)
        if self._files.has_closed_writer(ino):  # the next holder must find what this one wrote
            await self._files.written(ino)
        if ino in self._files.unclaimed.counts:  # the namenode has granted an open that has no handle yet
            return list(OpenMode)
        return self._files.modes(ino)

    def admit_wal_reader(self, handle: OpenFile, lock: Lock) -> None:
        """Raise InputOutput if `lock` attaches a read-only SQLite connection to an index that is not mapped here.

        Otherwise the reader keeps the index on this host until it closes the file, as a writer does.
        """
        if self.is_remote_wal_reader(handle, lock):
            raise InputOutput(wal_index.IN_USE)
        if self._is_wal_reader(handle, lock):
            handle.mode = OpenMode.MAP

    def is_remote_wal_reader(self, handle: OpenFile, lock: Lock) -> bool:
        """Return whether `admit_wal_reader` would raise."""
        return self._is_wal_reader(handle, lock) and OpenMode.MAP not in handle.file.modes

    def _is_wal_reader(self, handle: OpenFile, lock: Lock) -> bool:
        if handle.mode is not OpenMode.READ or not wal_index.is_attach_lock(lock):
            return False
        return wal_index.is_index([name for _, name in self._kernel.names.of(handle.file.ino)], handle.file.attr.size)

    async def wrote_directly(self, handle: OpenFile) -> None:
        """Drop the cached pages that a direct write has bypassed. Older kernels, such as 6.1, keep them."""
        self._kernel.drop_inode(handle.file.ino)
        await self._kernel.until_invalidated(handle.file.ino)
