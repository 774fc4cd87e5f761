"""Revalidates the kernel's dentries after a reconnect, since the namenode sent no invalidations in between.

A dentry that is still correct must never be dropped: d_invalidate (fs/dcache.c) detaches every mount at or below it, in
all mount namespaces. That rules out FUSE_NOTIFY_INC_EPOCH and dropping all names one by one. Instead:

- A kernel with FUSE_EXPIRE_ONLY is asked to expire every dentry. It looks each up again at its next use.
- On older kernels the mount looks the names up itself and drops only those that changed. These lookups also subscribe
  the new connection to later changes of the names.

Both take time, and a program may have walked a stale path before the mount even noticed the outage. So a request that
changes a name first checks the path to its directory (`check_path`).
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterator
from typing import Final

from dfslib.errors import DfsError, Exported, Stale
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Name
from dfslib.vfs.cache.kernel import CACHE_S, KernelCache
from dfslib.vfs.filesystem import Caller
from dfslib.vfs.ops.estale_retries import Retries
from dfslib.vfs.ops.lookup import Lookups
from dfslib.wire.leases import RENEW, Level, Recall

log = logging.getLogger("dfs.mount")

_CONCURRENT_LOOKUPS: Final = 16
"""Enough to hide the round trip, and few enough that requests of programs do not queue behind them."""
_RETRY_S: Final = 1.0
_CURRENT_S: Final = 1.0
"""A mount without a read lease catches up with the namenode's invalidations at most this often."""


class Revalidation:
    """`invalidate` handles a name that turned out to be stale, like an invalidation from the namenode."""

    def __init__(
        self, session: SessionClient, kernel: KernelCache, lookups: Lookups, retries: Retries, tasks: Tasks,
        invalidate: Callable[[Recall], None],
    ) -> None:  # fmt: skip
        self._session = session
        self._kernel = kernel
        self._names = kernel.names
        self._lookups = lookups
        self._retries = retries
        self._tasks = tasks
        self._invalidate = invalidate
        self._running: asyncio.Task[None] | None = None
        self._current_until_s = -math.inf

    def disconnected(self) -> None:
        """Distrust everything that the kernel has cached."""
        if self._running is not None:
            self._running.cancel()
        self._kernel.drop_all()

    def connected(self) -> None:
        """Start revalidating, unless that has already been done for this connection."""
        if self._names.are_all_distrusted:
            self._names.reconnected(CACHE_S)
            self._running = self._tasks.spawn(self._revalidate(), "revalidate names")

    async def check_path(self, caller: Caller, *names: Name) -> None:
        """Raise Stale if the caller may have reached the directory of a name by a path that another client changed.
        The kernel then walks the path again and repeats the request, which is accepted.

        Two names are those of a rename. Their own dentries are checked too, because the kernel moves them."""
        if self._names.are_current() and self._retries.is_idle and self._session.has_lease:
            return
        since_s = min(self._retries.since_s(caller, directory) for directory, _ in names)
        inodes = [parent for parent, _ in names if parent != self._names.root and self._kernel.knows(parent)]
        if inodes:
            await self._catch_up()
        if self._names.are_unverified(since_s):
            if len(names) > 1:
                inodes += [ino for name in names if (ino := self._names.find_recent(*name)) and self._kernel.knows(ino)]
            for name, ino in [entry for one in inodes for entry in self._names.above(one)]:
                await self._verify(name, ino)
        is_stale = any(self._names.has_changed_path(ino, since_s) for ino in inodes)
        if is_stale and self._retries.refuse_change(caller, names):
            raise Stale
        self._retries.done(caller)

    async def _catch_up(self) -> None:
        """Wait for the invalidations that were sent until a moment ago: the mount may have been paused or cut off."""
        now_s = asyncio.get_running_loop().time()
        if not self._session.has_lease and (self._session.grants_leases or now_s >= self._current_until_s):
            await self._session.call(RENEW)  # changes nothing, and is answered after them
            self._current_until_s = max(self._current_until_s, now_s + _CURRENT_S)

    async def _revalidate(self) -> None:
        try:
            async with asyncio.timeout(CACHE_S):
                if not await self._kernel.expire_names():
                    names = iter(self._kernel.cached_names())
                    async with asyncio.TaskGroup() as workers:
                        for _ in range(_CONCURRENT_LOOKUPS):
                            workers.create_task(self._verify_each(names))
                    await self._kernel.until_notified()
        except TimeoutError:  # the remaining dentries have timed out by now
            log.warning(event("revalidation of cached names did not finish", after_s=CACHE_S))
        else:
            self._names.everything_dropped()

    async def _verify_each(self, names: Iterator[tuple[Name, InodeId]]) -> None:
        for name, ino in names:
            while True:
                try:
                    await self._verify(name, ino)
                    break
                except DfsError as error:
                    log.info(event("cannot revalidate a name yet", directory=name[0], reason=error))
                    await asyncio.sleep(_RETRY_S)

    async def _verify(self, name: Name, ino: InodeId) -> None:
        """Invalidate the name if the kernel has it for `ino` and the namenode disagrees."""
        if self._names.find_recent(*name) != ino:
            return
        try:
            is_correct = await self._lookups.leads_there([(name, ino)])
        except Exported:  # the directory has become an export, which hides its entries
            is_correct = False
        if not is_correct and self._names.find_recent(*name) == ino:
            self._invalidate(Recall(Level.NONE, names=[name]))
