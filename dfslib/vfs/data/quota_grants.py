"""Reserves a write's bytes in its project's quota before the write is acknowledged (tree/quotas.py).

So EDQUOT comes at the write that does not fit, which then has no effect, and no buffered write is ever refused. Most
writes take their bytes from the spare amount of the last claim. Each second the mount returns what it has not used.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from dfslib.errors import DfsError, QuotaExceeded, Unavailable
from dfslib.model import InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.writeback.metadata import MetadataWriteback
from dfslib.vfs.writeback.quota_shares import Share
from dfslib.wire import session as wire
from dfslib.wire.quotas import UNLIMITED, Amount, ClaimQuota, QuotaGrant

log = logging.getLogger("dfs.quotas")

RETURN_EVERY_S: Final = 1.0
_WRITE_BACK_S: Final = 5.0
"""The longest that the kernel's write-back of mapped pages waits for a claim. A killed process cannot exit before."""


class QuotaGrants:
    def __init__(self, session: SessionClient, files: OpenFiles, writeback: MetadataWriteback, tasks: Tasks) -> None:
        self._session = session
        self._files = files
        self._writeback = writeback
        self._tasks = tasks
        self._shares = writeback.quotas
        self._shares.want = self._claim_later
        self._wanted: set[InodeId] = set()
        """The projects with a claim in the background."""
        self._doubted: set[InodeId] = set()
        """Open files whose project may have changed since their attributes were fetched."""

    def changed(self) -> None:
        """Handle a change of quotas or projects."""
        self._shares.epoch += 1
        self._doubted = set(self._files.inodes)

    def applies_to(self, file: File, offset: int | None, size: int) -> bool:
        """Return whether a write needs `reserving`. An overwrite, as of a database's page, adds nothing."""
        return file.ino in self._doubted or bool(file.attr.project and _growth_bound(file, offset, size))

    @asynccontextmanager
    async def reserving(self, file: File, offset: int | None, size: int, *, by_kernel: bool) -> AsyncIterator[None]:
        """Reserve what a write adds, and let the block buffer it. `offset` is None for an append.

        In an outage, the write-back of mapped pages (`by_kernel`) proceeds without a reservation. Raises QuotaExceeded,
        Unavailable.
        """
        share, need = None, 0
        if by_kernel:
            with suppress(TimeoutError):
                async with asyncio.timeout(_WRITE_BACK_S if self._session.connected else 0):
                    share, need = await self._take(file, offset, size)
        else:
            share, need = await self._take(file, offset, size)
        if share is None:
            yield
            return
        share.entering_bytes += need
        try:
            yield
        finally:
            share.entering_bytes -= need

    async def _take(self, file: File, offset: int | None, size: int) -> tuple[Share | None, int]:
        """Take a write's bytes from its project's share, if it needs any. Return the share and their number."""
        doubted = self._doubted  # a change during the refresh starts a new set
        if file.ino in doubted and self._session.connected:
            with suppress(DfsError):  # a removed file or an outage is reported as for any other write
                await self._files.states.refresh(file)
                doubted.discard(file.ino)
        project, need = file.attr.project, _growth_bound(file, offset, size)
        if not project or not need:
            return None, 0
        if not self._shares.take_bytes(project, need):
            need = await self._reserve(file, project, offset, size)
        return self._shares.of(project), need

    async def _reserve(self, file: File, project: InodeId, offset: int | None, size: int) -> int:
        """Claim the bytes of a write, and return how many were reserved."""
        share, need = self._shares.of(project), _growth_bound(file, offset, size)
        with suppress(QuotaExceeded):
            async with self._turn(share):
                if not self._shares.take_bytes(project, need):
                    await self._claim(project, share, need, file.ino)
                return need
        # The estimates count overwritten bytes too, and the namenode has not seen queued deletes. Be exact.
        await self._files.flush_all()  # losses are reported through the handles
        await self._writeback.until_flushed(limit_s=self._session.timeout_s)
        if need := size if offset is None else size - await self._stored_bytes(file, offset, offset + size):
            async with self._turn(share):
                await self._claim(project, share, need, file.ino)
        return need

    @asynccontextmanager
    async def _turn(self, share: Share) -> AsyncIterator[None]:
        """Wait for the other claims in a project. Raises Unavailable after the mount's timeout."""
        try:
            async with self._session.deadlines.within(self._session.timeout_s):
                await share.turn.acquire()
        except TimeoutError:
            raise Unavailable("cannot check the project's quota: the namenode does not answer") from None
        try:
            yield
        finally:
            share.turn.release()

    async def _stored_bytes(self, file: File, start: int, end: int) -> int:
        """Return how many bytes of a range are not holes."""
        stored = 0
        while start < end:
            layout = await self._session.call(wire.GetLayout(file.ino, start, end, may_cut=True))
            assert isinstance(layout, wire.Layout)
            until = layout.cut_at or end
            stored += sum(max(0, min(until, one.end) - max(start, one.offset)) for one in layout.extents)
            start = until
        return stored

    async def _claim(self, project: InodeId, share: Share, need_bytes: int, inode: InodeId) -> None:
        """Replace the grant. The caller holds the share's turn. With an `inode` of NOTHING, take no spare amount."""
        await self._writeback.until_created(inode, self._session.timeout_s)
        epoch, queued = self._shares.epoch, self._writeback.unflushed(project)
        unflushed = Amount(queued.bytes + share.entering_bytes + self._files.pending_bytes(project), queued.files)
        share.is_held = True
        answer = await self._session.ask(ClaimQuota(project, share.give_up(), unflushed, need_bytes, inode))
        assert isinstance(answer, QuotaGrant)
        share.spare_bytes, share.spare_files, share.epoch = answer.spare.bytes, answer.spare.files, epoch
        share.is_held = answer.spare != Amount(UNLIMITED, UNLIMITED) if inode else unflushed != Amount()

    def _claim_later(self, project: InodeId) -> None:
        if project not in self._wanted:
            self._wanted.add(project)
            self._tasks.spawn(self._claim_files(project), "claim quota")

    async def _claim_files(self, project: InodeId) -> None:
        try:
            async with (share := self._shares.of(project)).turn:
                await self._claim(project, share, 0, project)
        except DfsError as error:  # new files go to the namenode meanwhile
            log.info(event("cannot claim quota", project=project, reason=error))
        finally:
            self._wanted.discard(project)

    async def return_unused(self) -> None:
        """Return the spare amounts, and whatever was reserved for writes that turned out to add less."""
        for project, share in list(self._shares.by_project.items()):
            if share.is_held and self._session.connected:
                try:
                    async with share.turn:
                        await self._claim(project, share, 0, wire.NOTHING)
                except DfsError as error:  # the next round tries again
                    log.info(event("cannot return quota", project=project, reason=error))


def _growth_bound(file: File, offset: int | None, size: int) -> int:
    """Return the most that a write can add to its file's stored bytes."""
    attr = file.attr
    if offset is None or not file.fresh or attr.allocated != attr.size:
        return size
    return max(0, min(size, offset + size - attr.size))
