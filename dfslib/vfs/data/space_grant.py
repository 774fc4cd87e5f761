"""Limits how many bytes a mount buffers before it knows that the datanodes have space for them.

The namenode grants each mount a share of the free space (namenode/sessions/space_grants.py). A write beyond the grant
waits for earlier writes, and then until it is stored itself. So only the write that does not fit fails.
"""

from __future__ import annotations

import math
from contextlib import suppress

from dfslib.errors import Unavailable
from dfslib.model import Buffer
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.data.budget import Budget
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import KERNEL_PID, Caller, Handle
from dfslib.wire import session as wire


class SpaceGrant:
    def __init__(self, session: SessionClient, files: OpenFiles, budget: Budget) -> None:
        self._session = session
        self._files = files
        self._budget = budget
        self._share_bytes = self._left_bytes = math.inf

    def renew(self, share: int | None) -> None:
        """Set a new grant, which accounts for all committed writes.

        None keeps the old grant: the free space is unknown, as while datanodes are down, and they return with no more
        than they had.
        """
        if share is not None:
            self._share_bytes = share
        self._left_bytes = self._share_bytes - self._budget.used_bytes

    async def write(
        self, caller: Caller, handle: Handle, offset: int, data: Buffer, *, append: bool, kill_privileges: bool
    ) -> int:
        """Like `OpenFiles.write`, but store a write beyond the grant at once, and raise NoSpace or its other error.

        The kernel's write-back of mapped pages never waits.
        """
        may_wait = caller.pid != KERNEL_PID
        if may_wait and not self._covers(len(data)):
            await self._settle()
        size = await self._files.write(caller, handle, offset, data, append=append, kill_privileges=kill_privileges)
        is_covered = self._covers(size)
        self._left_bytes -= size
        if may_wait and not is_covered:
            with suppress(Unavailable):  # the write continues in the background, like any in an outage
                await self._files.flush(handle)
        return size

    def _covers(self, size: int) -> bool:
        """Return whether the grant covers `size` more bytes, or cannot be checked because the mount is disconnected."""
        return size <= self._left_bytes or not self._session.connected

    async def _settle(self) -> None:
        """Store all buffered writes and request a new grant.

        Otherwise a write beyond the grant could use up the space of earlier writes, or be lost in one batch with them.
        """
        await self._files.flush_all()  # losses are reported through the handles
        with suppress(Unavailable):
            answer = await self._session.call(wire.GetSpace())
            assert isinstance(answer, wire.SpaceAnswer)
            self.renew(answer.reserve)
