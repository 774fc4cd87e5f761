"""Counts opens that the namenode has granted but that no handle owns: not yet, or because they are being closed.

They are reclaimed after a namenode restart like all other opens. Otherwise a program could get a file that the namenode
does not keep for it, or their closes could end other programs' opens.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")


class UnclaimedOpens:
    def __init__(self, session: SessionClient, tasks: Tasks) -> None:
        self._session = session
        self._tasks = tasks
        self.counts: Counter[InodeId] = Counter()

    @contextmanager
    def holding(self, ino: InodeId) -> Iterator[None]:
        """Count an open during a wait between its reply and its use. It is closed if the block raises."""
        self.counts[ino] += 1
        try:
            yield
        except (Exception, asyncio.CancelledError):
            self.close(ino)
            raise
        finally:
            self._remove(ino)

    def close(self, ino: InodeId) -> None:
        """Close an open that the namenode has just granted and that is not needed."""
        self.counts[ino] += 1
        self._tasks.spawn(self._close(ino), "close unused")

    async def _close(self, ino: InodeId) -> None:
        await send_close(self._session, ino)
        self._remove(ino)

    def _remove(self, ino: InodeId) -> None:
        self.counts[ino] -= 1
        if not self.counts[ino]:
            del self.counts[ino]


async def send_close(session: SessionClient, ino: InodeId) -> None:
    """Close one of the namenode's opens, without a time limit."""
    try:
        await session.call(wire.Close(ino), patient=True)
    except DfsError as error:
        log.warning(event("close failed", inode=ino, reason=str(error)))
