"""How much a mount takes from programs before it knows that datanodes have had room for it.

The namenode gives each mount a share of what is free (namenode/sessions/reserves.py). A write beyond that share waits
until it is stored: so the write that does not fit is the one that fails.
"""

from __future__ import annotations

import math
from contextlib import suppress

from dfslib.errors import Unavailable
from dfslib.mount.budget import Budget
from dfslib.mount.filesystem import Handle
from dfslib.mount.open_files import OpenFiles
from dfslib.mount.session import SessionClient
from dfslib.wire import session as wire


class Reserve:
    def __init__(self, session: SessionClient, files: OpenFiles, budget: Budget) -> None:
        self._session = session
        self._files = files
        self._budget = budget
        self._left_bytes = math.inf

    def renew(self, share: int | None) -> None:
        """The namenode has said so, and knew of all that is committed. None: it does not know the room."""
        self._left_bytes = math.inf if share is None else share - self._budget.used_bytes

    def take(self, size: int) -> bool:
        """So many bytes were written. Whether there is room for them, or nobody could tell."""
        self._left_bytes -= size
        return self._left_bytes >= 0 or not self._session.connected

    async def do_without(self, handle: Handle) -> None:
        """Return when what was written through the handle is stored. Raises NoSpace, and what else it is lost by."""
        with suppress(Unavailable):  # it is written on, as all is in an outage
            await self._files.flush(handle)
            answer = await self._session.call(wire.GetSpace())
            assert isinstance(answer, wire.SpaceAnswer)
            self.renew(answer.reserve)
