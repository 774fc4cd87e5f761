"""Reports opens made under a read lease to the namenode: periodically, and before others may remove the file."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping

from dfslib.errors import DfsError, NotFound, Stale
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")


class UnreportedOpens:
    """`files` holds the open files. `close` closes one of the namenode's opens. `keep_receipt` stores a file's
    reclaim token.
    """

    def __init__(
        self,
        session: SessionClient,
        tasks: Tasks,
        files: Mapping[InodeId, File],
        close: Callable[[InodeId], None],
        keep_receipt: Callable[[InodeId, str], None],
    ) -> None:
        self._keep_receipt = keep_receipt
        self._session = session
        self._tasks = tasks
        self._files = files
        self._close = close
        self._reporting: dict[InodeId, asyncio.Task[None]] = {}

    def include(self, ino: InodeId) -> bool:
        """Return whether the file is open and the namenode may not know that."""
        file = self._files.get(ino)
        return file is not None and not file.opens and bool(file.handles)

    async def report(self, inodes: Collection[InodeId | None] = (None,)) -> None:
        """Report those of the inodes that are open, waiting at most the session's timeout. A None selects all files."""
        all_of_them = None in inodes
        for ino in self._files if all_of_them else filter(None, inodes):
            if self.include(ino) and ino not in self._reporting:
                self._reporting[ino] = self._tasks.spawn(self._report(ino), "report open")
        if not self._reporting:
            return
        if waited_for := [task for ino, task in self._reporting.items() if all_of_them or ino in inodes]:
            await asyncio.wait(waited_for, timeout=self._session.timeout_s)

    async def _report(self, ino: InodeId) -> None:
        """Report one open. It goes to a handle that is open when the reply arrives, which may be a newer one."""
        try:
            answer = await self._session.call(wire.Open(ino), patient=True)  # an abandoned open is closed again
        except NotFound:
            if (file := self._files.get(ino)) is not None:
                file.fail(Stale("the file was removed while the namenode was unreachable"))
        except DfsError as error:
            log.info(event("cannot report an open file", inode=ino, reason=error))
        else:
            assert isinstance(answer, wire.Attributes)
            self._keep_receipt(ino, answer.receipt)
            if (file := self._files.get(ino)) is not None and file.assign_open():
                file.opens += 1
            else:
                self._close(ino)
        finally:
            del self._reporting[ino]
