"""What the namenode need not tell of any more: inodes that neither the kernel nor this mount remembers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from dfslib.model import InodeId
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

_TOLD_AT: Final = 1000


class Forgetting:
    def __init__(
        self, session: SessionClient, tree: KnownTree, kernel: KernelCache, invalidations: Invalidations, tasks: Tasks,
        is_in_use: Callable[[InodeId], bool],
    ) -> None:  # fmt: skip
        """`is_in_use`: by this mount, whatever the kernel knows. The namenode is told of such an inode later."""
        self._is_in_use = is_in_use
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
        unknown = [ino for ino in self._forgotten if ino not in self._tree and not self._kernel.knows(ino)]
        self._forgotten = set(filter(self._is_in_use, unknown))
        forgotten = [ino for ino in unknown if ino not in self._forgotten]
        for ino in forgotten:
            self._invalidations.forgotten(ino)
        if forgotten:
            await self._session.call(wire.Forget(forgotten))
