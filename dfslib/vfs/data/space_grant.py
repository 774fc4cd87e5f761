"""How much a mount takes from programs before it knows that datanodes have had room for it.

The namenode gives each mount a share of what is free (namenode/sessions/space_grants.py). A write beyond that share
waits for those before it, and then until it is stored: so the write that does not fit is the only one that fails.
"""

from __future__ import annotations

import math
from contextlib import suppress

from dfslib.errors import Unavailable
from dfslib.vfs.data.budget import Budget
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import KERNEL_PID, Buffer, Caller, Handle
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire


class Reserve:
    def __init__(self, session: SessionClient, files: OpenFiles, budget: Budget) -> None:
        self._session = session
        self._files = files
        self._budget = budget
        self._share_bytes = self._left_bytes = math.inf

    def renew(self, share: int | None) -> None:
        """The namenode has said so, and knew of all that is committed. None: it does not know the room, as while
        datanodes are away; they will come back with no more than they had."""
        if share is not None:
            self._share_bytes = share
        self._left_bytes = self._share_bytes - self._budget.used_bytes

    async def write(
        self, caller: Caller, handle: Handle, offset: int, data: Buffer, *, append: bool, kill_privileges: bool
    ) -> int:
        """As `OpenFiles.write`; beyond the share it raises NoSpace, too, and what else the bytes are lost by. The
        kernel's own writes, of mapped pages, wait for nothing."""
        may_wait = caller.pid != KERNEL_PID
        if may_wait and not self._covers(len(data)):
            await self._settle()
        size = await self._files.write(caller, handle, offset, data, append=append, kill_privileges=kill_privileges)
        is_covered = self._covers(size)
        self._left_bytes -= size
        if may_wait and not is_covered:
            with suppress(Unavailable):  # it is written on, as all is in an outage
                await self._files.flush(handle)
        return size

    def _covers(self, size: int) -> bool:
        """Whether there is room for so many bytes more, or nobody could tell."""
        return size <= self._left_bytes or not self._session.connected

    async def _settle(self) -> None:
        """Store all that was taken, and ask for a new share. Else a write beyond the share could take the room of those
        before it, or be lost in one batch with them."""
        await self._files.flush_all()  # whoever has lost something is told by its handle
        with suppress(Unavailable):
            answer = await self._session.call(wire.GetSpace())
            assert isinstance(answer, wire.SpaceAnswer)
            self.renew(answer.reserve)
