"""Keeps the cached state of open files up to date as replies, commits and invalidations arrive.

Opening, closing, reading and writing are in open_files.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from dfslib.errors import NotFound, Stale
from dfslib.model import Attr, InodeId, is_in_snapshot
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.clocks import Clock
from dfslib.vfs.cache.file import SNAPSHOT_GONE, File
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.data.atimes import AccessTimes
from dfslib.vfs.data.writer import Writer
from dfslib.wire import session as wire


class FileStates:
    """`files` and `writers` belong to OpenFiles, which alone adds and removes entries."""

    def __init__(
        self, session: SessionClient, files: Mapping[InodeId, File], writers: Mapping[InodeId, Writer],
        leases: LeaseTable, kernel: KernelCache, clock: Clock,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._writers = writers
        self._leases = leases
        self._cache = leases.cache
        self._kernel = kernel
        self.accesses: Final = AccessTimes(session, clock, files, leases, self.attributes_changed)

    def present(self, attr: Attr) -> Attr:
        """Return the namenode's attributes with this mount's uncommitted writes applied."""
        attr = self.accesses.present(attr)
        writer = self._writers.get(attr.ino)
        if writer is None or writer.idle:
            return attr
        mtime_ns = writer.mtime_ns
        return replace(
            attr,
            mode=attr.unprivileged_mode if writer.kills_privileges else attr.mode,
            size=max(attr.size, writer.size),
            allocated=min(max(attr.size, writer.size), attr.allocated + writer.pending_bytes),  # tar -S trusts a 0
            mtime_ns=mtime_ns or attr.mtime_ns,
            ctime_ns=max(attr.ctime_ns, mtime_ns),
        )

    def known(self, ino: InodeId) -> Attr | None:
        """Return the attributes of an open file, if they are fresh."""
        file = self._files.get(ino)
        return self.present(file.attr) if file is not None and file.fresh else None

    def unsure_of_size(self, ino: InodeId) -> Writer | None:
        """Return the file's writer if the cached size may or may not include an append that is being committed."""
        writer = self._writers.get(ino)
        return writer if writer is not None and writer.may_be_in(writer.file.attr.version) else None

    def latest(self, attr: Attr) -> Attr:
        """Return these attributes, or the newer ones of the open file."""
        file = self._files.get(attr.ino)
        return file.attr if file is not None and file.attr.version > attr.version else attr

    def learn(self, attr: Attr, epoch: int) -> None:
        """Store attributes from a reply that was requested in `epoch`."""
        if (file := self._files.get(attr.ino)) is not None:
            self._learn(file, attr, epoch)

    def _learn(self, file: File, attr: Attr, epoch: int) -> None:
        if attr.version != file.attr.version:
            self._doubt_content(file)  # even if the reply is outdated: no later one would reveal the change
            if is_in_snapshot(file.ino):  # a later snapshot has reused the number
                file.fence(Stale(SNAPSHOT_GONE))
                self.invalidate_pages(file)
        file.learn(attr, epoch, fresh=not self._leases.has_changed(file.ino, epoch))
        if (writer := self._writers.get(file.ino)) is not None:
            writer.follow_end()

    def changed_here(self, attr: Attr, epoch: int) -> None:
        """Store the reply to a content change by this mount other than a commit, such as a truncation."""
        ino = attr.ino
        fresh = not self._leases.has_changed(ino, epoch)
        self._leases.changed_here(ino)
        if (file := self._files.get(ino)) is not None:
            if not file.watched:
                self._doubt_content(file)
            file.learn(attr, epoch, fresh=fresh)
            file.layouts.forget()
        if (writer := self._writers.get(ino)) is not None:
            writer.follow_end()
        if fresh:
            self._cache.learn(attr)
            self._kernel.changed_here(ino, attr.version)

    def committed(self, file: File, answer: wire.Attributes, epoch: int) -> None:
        """Store the reply to a commit that was first requested in `epoch`. The writer updates the layouts."""
        has_changed = self._leases.has_changed(file.ino, epoch)
        if has_changed:  # the cached state may be newer than the commit
            file.fresh = False
            file.layouts.forget()
        if file.is_overtaken(answer.attr.version, epoch):  # reads showed the batch on top of later changes
            self.invalidate_pages(file)
        self._leases.outdate_answers(file.ino)
        if answer.attr.ctime_ns < file.attr.ctime_ns:  # `present` has shown a later ctime than the write's
            self._kernel.drop_attributes(file.ino)
        file.learn(answer.attr, epoch, fresh=file.fresh)
        if file.fresh:
            self._cache.forget_layout(file.ino)
            self._cache.learn(answer.attr)
        else:
            self._cache.changed(file.ino)
        if not file.watched:  # the version may include other clients' writes
            self._doubt_content(file)
            file.watched = not has_changed  # after one invalidation, the namenode sends no more
        self._kernel.changed_here(file.ino, answer.attr.version)

    def invalidate_pages(self, file: File) -> None:
        """Invalidate the kernel's pages of the file."""
        self._kernel.drop_inode(file.ino)

    def attributes_changed(self, ino: InodeId) -> None:
        """Mark the file's cached attributes as outdated."""
        if (file := self._files.get(ino)) is not None:
            file.fresh = file.watched = False

    def content_changed(self, ino: InodeId) -> None:
        """Mark the file's attributes and layout as outdated after another client's write."""
        self.attributes_changed(ino)
        if (file := self._files.get(ino)) is not None:
            self._doubt_content(file)

    def _doubt_content(self, file: File) -> None:
        """Drop the layout and treat the file as unsynced, because another client may have written it."""
        file.layouts.forget()
        file.committed_unsynced()

    def names_changed_here(self) -> None:
        """Mark all open files' attributes as outdated: their link counts may have changed."""
        for file in self._files.values():
            file.fresh = False

    def name_changed_here(self, ino: InodeId) -> None:
        """Mark the attributes of an inode as outdated after this mount has removed or moved one of its names."""
        self._leases.changed_here(ino)
        if (file := self._files.get(ino)) is not None:
            file.fresh = False

    def everything_changed(self) -> None:
        for file in self._files.values():
            file.fresh = file.watched = False
            self._doubt_content(file)
            self._kernel.doubt_end(file.ino)

    def doubt_snapshots(self) -> None:
        """Make the next use of each open file of a snapshot check that it still exists. No invalidation would come."""
        for file in self._files.values():
            if is_in_snapshot(file.ino):
                file.fresh = False

    async def confirm(self, ino: InodeId) -> Attr:
        """Return the attributes of an open file of a snapshot. Raises Stale if the namenode no longer has it."""
        file = self._files[ino]
        try:
            answer = await self._session.call(wire.GetAttr(ino))
            assert isinstance(answer, wire.Attributes)
            file.require_version(answer.attr.version)
        except (NotFound, Stale):
            file.fresh = False
            self.invalidate_pages(file)
            raise Stale(SNAPSHOT_GONE) from None
        file.fresh = True
        return file.attr

    async def refresh(self, file: File) -> None:
        if not file.fresh and is_in_snapshot(file.ino):
            await self.confirm(file.ino)
        while not file.fresh:
            epoch = self._leases.epoch
            answer = await self._session.call(wire.GetAttr(file.ino))
            assert isinstance(answer, wire.Attributes)
            self._learn(file, answer.attr, epoch)
            if file.attr.version == answer.attr.version:  # otherwise the newer cached version may predate a restore
                return
