"""Opens that the namenode has done, and that no program has: not yet, or never, and then they are being closed.

A namenode that has been restarted is told of them as of all others. Else a program would get a file that is not kept
for it, or their closes would end other programs' opens.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from dfslib.errors import DfsError
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")


class LooseOpens:
    def __init__(self, session: SessionClient, tasks: Tasks) -> None:
        self._session = session
        self._tasks = tasks
        self.counts: Counter[InodeId] = Counter()

    @contextmanager
    def holding(self, ino: InodeId) -> Iterator[None]:
        """For each wait between the answer to an open and its use. The open is closed where the block raises."""
        self.counts[ino] += 1
        try:
            yield
        except (Exception, asyncio.CancelledError):
            self.close(ino)
            raise
        finally:
            self._remove(ino)

    def close(self, ino: InodeId) -> None:
        """The namenode has just answered an open that nobody needs."""
        self.counts[ino] += 1
        self._tasks.spawn(self._close(ino), "close unused")

    async def _close(self, ino: InodeId) -> None:
        await tell_close(self._session, ino)
        self._remove(ino)

    def _remove(self, ino: InodeId) -> None:
        self.counts[ino] -= 1
        if not self.counts[ino]:
            del self.counts[ino]


async def tell_close(session: SessionClient, ino: InodeId) -> None:
    """End one of the namenode's opens, however long that takes."""
    try:
        await session.call(wire.Close(ino), patient=True)
    except DfsError as error:
        log.warning(event("close failed", inode=ino, reason=str(error)))
