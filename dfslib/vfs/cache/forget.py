"""Releases the leases on inodes that neither the kernel nor this mount has cached."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.wire import session as wire

_FLUSH_AT: Final = 1000


class ForgetQueue:
    def __init__(
        self, session: SessionClient, kernel: KernelCache, leases: LeaseTable, tasks: Tasks,
        is_in_use: Callable[[InodeId], bool],
    ) -> None:  # fmt: skip
        """`is_in_use` returns whether the mount itself needs an inode. Such an inode is forgotten later."""
        self._is_in_use = is_in_use
        self._session = session
        self._kernel = kernel
        self._leases = leases
        self._tasks = tasks
        self._forgotten: set[InodeId] = set()

    def add(self, ino: InodeId) -> None:
        """Queue an inode that the kernel or the mount has dropped. The other may still hold it."""
        self._forgotten.add(ino)
        if len(self._forgotten) == _FLUSH_AT and self._session.connected:
            self._tasks.spawn(self.flush(), "forget")

    def keep(self, ino: InodeId) -> None:
        """Unqueue an inode that is being returned to the kernel in this event loop step."""
        self._forgotten.discard(ino)

    async def flush(self) -> None:
        """Release the leases on the queued inodes, including those granted by replies in flight."""
        unknown = [ino for ino in self._forgotten if ino not in self._leases.cache and not self._kernel.knows(ino)]
        self._forgotten = set(filter(self._is_in_use, unknown))
        forgotten = [ino for ino in unknown if ino not in self._forgotten]
        for ino in forgotten:
            self._leases.release(ino)
        if forgotten:
            await self._session.call(wire.Release(wire.Level.NONE, forgotten))
