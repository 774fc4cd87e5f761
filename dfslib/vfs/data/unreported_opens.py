"""What programs have opened without the namenode's knowing: it is told before others may remove it, and soon anyway."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping

from dfslib.errors import DfsError, NotFound, Stale
from dfslib.model import InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")


class UntoldOpens:
    """`files`: those that are open. `close` tells the namenode that one of its opens has ended."""

    def __init__(
        self,
        session: SessionClient,
        tasks: Tasks,
        files: Mapping[InodeId, File],
        close: Callable[[InodeId], None],
    ) -> None:
        self._session = session
        self._tasks = tasks
        self._files = files
        self._close = close
        self._telling: dict[InodeId, asyncio.Task[None]] = {}

    async def tell(self, inodes: Collection[InodeId | None] = (None,)) -> None:
        """Return when the namenode knows of these that are open now, or after the session's timeout; None among them
        stands for all."""
        all_of_them = None in inodes
        for ino in self._files if all_of_them else filter(None, inodes):
            file = self._files.get(ino)
            if file is not None and not file.opens and file.handles and ino not in self._telling:
                self._telling[ino] = self._tasks.spawn(self._tell(ino), "tell open")
        if not self._telling:
            return
        if waited_for := [task for ino, task in self._telling.items() if all_of_them or ino in inodes]:
            await asyncio.wait(waited_for, timeout=self._session.timeout_s)

    async def _tell(self, ino: InodeId) -> None:
        """For who has it open when the answer comes: it may be closed and opened again meanwhile."""
        try:
            await self._session.call(wire.Open(ino), patient=True)  # one that is given up is closed again
        except NotFound:
            if (file := self._files.get(ino)) is not None:
                file.fail(Stale("the file went while the namenode was away"))
        except DfsError as error:
            log.info(event("open file not told", inode=ino, reason=error))
        else:
            if (file := self._files.get(ino)) is not None and file.pass_on():
                file.opens += 1
            else:
                self._close(ino)
        finally:
            del self._telling[ino]
