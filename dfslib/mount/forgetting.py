"""What the namenode need not tell of any more: inodes that neither the kernel nor this mount remembers."""

from __future__ import annotations

from typing import Final

from dfslib.model import InodeId
from dfslib.mount.invalidations import Invalidations
from dfslib.mount.kernel_cache import KernelCache
from dfslib.mount.known_tree import KnownTree
from dfslib.mount.session import SessionClient
from dfslib.runtime.tasks import Tasks
from dfslib.wire import session as wire

_TOLD_AT: Final = 1000


class Forgetting:
    def __init__(
        self, session: SessionClient, tree: KnownTree, kernel: KernelCache, invalidations: Invalidations, tasks: Tasks
    ) -> None:
        self._session = session
        self._tree = tree
        self._kernel = kernel
        self._invalidations = invalidations
        self._tasks = tasks
        self._forgotten: set[InodeId] = set()

    def remembers_no_more(self, ino: InodeId) -> None:
        """The kernel, or this mount; perhaps the other one does."""
        self._forgotten.add(ino)
        if len(self._forgotten) == _TOLD_AT and self._session.connected:
            self._tasks.spawn(self.tell(), "forget")

    def is_given(self, ino: InodeId) -> None:
        """The kernel is given the inode in this step."""
        self._forgotten.discard(ino)

    async def tell(self) -> None:
        """From here on the namenode does not tell of changes of these: an answer on its way is old when it comes."""
        forgotten = [ino for ino in self._forgotten if ino not in self._tree and not self._kernel.knows(ino)]
        self._forgotten.clear()
        for ino in forgotten:
            self._invalidations.forgotten(ino)
        if forgotten:
            await self._session.call(wire.Forget(forgotten))
