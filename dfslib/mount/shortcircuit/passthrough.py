"""Lets the kernel read files directly from the local disk (FUSE passthrough; needs Linux 6.9 and root).

An open passthrough file keeps reading its backing file even if the DFS file changes. So passthrough is used only for
files that cannot change and whose blocks are all on a local datanode, which copies them into one backing file. A copy
is requested in the background at a file's second open. Until it is ready, the file is read normally.

The kernel returns EIO if a file is open in passthrough and normal mode at once, or with two different backing files
(fs/fuse/iomode.c). So every open passes through here, and is tracked until the kernel releases it.

A copy is withdrawn when any of its blocks is, because it may share their disk extents and thus their corruption. If
programs still have it open, later opens get FOPEN_DIRECT_IO, so that their reads come to the mount. Only mmap(2) still
uses the copy.
"""

from __future__ import annotations

import logging
import os
from collections import OrderedDict
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InUse, NotPermitted, ReadOnly
from dfslib.model import BlockId, InodeId, NodeId
from dfslib.peer.blocks.layout import REQUEST_EXTENTS, WINDOW, KnownExtents
from dfslib.peer.blocks.parts import Parts
from dfslib.peer.session.client import SessionClient
from dfslib.peer.shortcircuit.reads import LocalBlocks
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Backings, Handle, Opened
from dfslib.wire import session as wire
from dfslib.wire.local import BLOCKS_MAX, WholeBlock
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.passthrough")

_SIZE_MIN: Final = 1 << 20
"""A smaller file is read in one request and then stays in the page cache anyway."""
_COPIES_MAX: Final = 128
_COPIES_BYTES: Final = 8 << 30
"""The limit on the total size of this mount's copies, including the one being made."""
_UNUSED_S: Final = 300.0
"""How long a copy that is not open keeps its disk space."""
_SEEN_MAX: Final = 4096
_IN_USE: Final = "the file is still open in passthrough mode on this mount: close it first"


class FileVersion(NamedTuple):
    ino: InodeId
    version: int


class Source:
    """The blocks of a datanode that a copy is made of."""

    def __init__(self, node: NodeId, blocks: list[WholeBlock]) -> None:
        self.node = node
        self.blocks = blocks
        self.is_withdrawn = False

    def withdraw(self, node: NodeId, block: BlockId | None) -> None:
        """Mark the source as withdrawn if it includes `block` of `node`. None means all blocks of the node."""
        self.is_withdrawn |= node == self.node and any(block in (one.block, None) for one in self.blocks)


class Copy:
    """A backing file registered with the kernel under the id `number`. `handles` are the opens that use it."""

    def __init__(self, content: FileVersion, size: int, source: Source, number: int, now_s: float) -> None:
        self.content = content
        self.size = size
        self.source = source
        self.number = number
        self.used_s = now_s
        self.handles: set[OpenFile] = set()


class Passthrough:
    """Decides which opens use passthrough, and manages their backing files. Not thread-safe.

    `monotonic` returns seconds. `unchanging` means that the mount is read-only and its open files never change.
    """

    def __init__(
        self, session: SessionClient, files: OpenFiles, kernel: KernelCache, parts: Parts, local: LocalBlocks,
        tasks: Tasks, clock: Clock, unchanging: bool,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._kernel = kernel
        self._parts = parts
        self._local = local
        self._tasks = tasks
        self._monotonic = clock.monotonic_s
        self.unchanging: Final = unchanging
        self._backings: Backings | None = None
        self._is_refused = False
        """Whether the kernel has rejected a backing file. No more copies are made then."""
        self._copies: dict[InodeId, Copy] = {}
        self._seen: OrderedDict[FileVersion, None] = OrderedDict()
        """File versions that were opened once, oldest first."""
        self._pending: FileVersion | None = None
        """The file being copied. Only one is copied at a time."""
        self._source: Source | None = None
        """The source of the copy in progress, once the request is sent to the datanode."""
        local.neighbours.on_withdrawal(self._withdrawn)

    def attach(self, backings: Backings | None) -> None:
        self._backings = backings

    def check(self, ino: InodeId | None, *, writes: bool) -> None:
        """Check that a write is allowed, before it has any effect. `ino` is None if the kernel does not know the file.

        Raises InUse if the file is open in passthrough mode, and ReadOnly on an `unchanging` mount, which mount(8) may
        have remounted read-write.
        """
        if not writes:
            return
        if self.unchanging:
            raise ReadOnly("a mount with `passthrough` is read-only")
        copy = self._copies.get(ino) if ino is not None else None
        for handle in copy.handles if copy is not None else ():
            # the namenode refuses writes to an immutable file
            if not (handle.file.fresh and handle.file.attr.immutable):
                raise InUse(_IN_USE)

    def has_open(self, ino: InodeId) -> bool:
        """Return whether the file is open in passthrough mode. Further opens must then go through `answer`."""
        copy = self._copies.get(ino)
        return copy is not None and bool(copy.handles)

    def answer(self, number: Handle, flags: int) -> Opened:
        """Choose how the kernel reads a newly opened file. Send the result to the kernel without an await in between.

        Raises InUse or NotPermitted, after releasing the handle.
        """
        handle = self._files.get(number)
        try:
            copy = self._open(handle, flags)
        except (InUse, NotPermitted):
            self._files.release(number)
            raise
        if copy is None:
            return Opened(number, keep_cache=self._kernel.opened(handle), direct=handle.mode is OpenMode.DIRECT)
        self._files.accesses.note(handle)  # the mount will not see the reads
        # O_DIRECT reads go through the mount, because the disk may have its own alignment rules.
        return Opened(number, direct=bool(flags & os.O_DIRECT) or copy.source.is_withdrawn, backing=copy.number)

    def _open(self, handle: OpenFile, flags: int) -> Copy | None:
        """Return the backing file for this open, or None to read through the mount.

        Raises InUse if the kernel would reject the open, and NotPermitted for writing to an immutable file.
        """
        file, is_writer = handle.file, writes(flags)
        if is_writer and file.attr.immutable:
            raise NotPermitted
        content = FileVersion(file.ino, file.attr.version)
        copy = self._copies.get(file.ino)
        if copy is not None and copy.handles:
            if is_writer or copy.content != content:
                raise InUse(_IN_USE)
        elif is_writer or not (self.unchanging or file.attr.immutable) or not file.fresh or len(file.handles) > 1:
            return None
        elif copy is None or copy.content != content:
            self._want(file, content)
            return None
        copy.handles.add(handle)
        copy.used_s = self._monotonic()
        return copy

    def released(self, number: Handle) -> None:
        """Record that the kernel has released a handle. Call this before closing the handle."""
        handle = self._files.get(number)
        copy = self._copies.get(handle.file.ino)
        if copy is not None and handle in copy.handles:
            copy.handles.remove(handle)
            copy.used_s = self._monotonic()
            if copy.source.is_withdrawn and not copy.handles:
                self._drop(copy)

    def _withdrawn(self, node: NodeId, block: BlockId | None) -> None:
        if self._source is not None:
            self._source.withdraw(node, block)
        for copy in list(self._copies.values()):
            copy.source.withdraw(node, block)
            if copy.source.is_withdrawn and not copy.handles:
                self._drop(copy)

    def changed(self, ino: InodeId) -> None:
        """Drop the copy of a file that another client changed, unless the copy is open."""
        copy = self._copies.get(ino)
        if copy is not None and not copy.handles:
            self._drop(copy)

    def tick(self) -> None:
        """Drop unused copies. Call this about once a second."""
        old_s = self._monotonic() - _UNUSED_S
        for copy in list(self._copies.values()):
            if not copy.handles and copy.used_s < old_s:
                self._drop(copy)

    def _want(self, file: File, content: FileVersion) -> None:
        """Start copying the file if this is at least its second open and the limits allow it."""
        if self._backings is None or self._is_refused or not _SIZE_MIN <= file.attr.size <= _COPIES_BYTES:
            return
        if content not in self._seen:
            self._seen[content] = None
            if len(self._seen) > _SEEN_MAX:
                self._seen.popitem(last=False)
        elif self._pending is None and self._fits(file.attr.size):
            del self._seen[content]  # so that a failing copy is not retried at every open
            self._pending = content
            self._tasks.spawn(self._copy(content, file.attr.size), "copy for the kernel")

    def _fits(self, size: int) -> bool:
        taken = sum(copy.size for copy in self._copies.values())
        return len(self._copies) < _COPIES_MAX and taken + size <= _COPIES_BYTES

    async def _copy(self, content: FileVersion, size: int) -> None:
        found = None
        try:
            found = await self._find(content, size)
        except DfsError as error:
            log.debug(event("cannot create a passthrough copy", inode=content.ino, reason=error))
        finally:  # after any failure, allow other files to be copied
            if found is None:
                self._pending = None
        if found is not None:
            self._source = found
            self._local.neighbours.copy(found.node, found.blocks, partial(self._received, content, size, found))

    async def _find(self, content: FileVersion, size: int) -> Source | None:
        """Return the file's blocks in order, or None unless one local datanode has them all."""
        blocks: list[WholeBlock] = []
        holders: set[NodeId] = set()
        layout, known_to, position = KnownExtents(0, 0, [], {}), 0, 0
        while position < size:
            if position >= known_to:
                known_to = position + WINDOW
                answer = await self._session.call(
                    wire.GetLayout(content.ino, position, known_to, may_cut=True, limit=REQUEST_EXTENTS)
                )
                assert isinstance(answer, wire.Layout)
                if answer.version != content.version or answer.cut_at is not None:
                    return None
                layout = self._parts.layout(answer)
            extent = next(layout.find(position, size), None)
            if extent is None or extent.offset != position or layout.deferred(extent.block) is not None:
                return None
            here = layout.holders(extent.block)
            if blocks and blocks[-1].block == extent.block and blocks[-1].size == extent.block_offset:
                blocks[-1] = WholeBlock(extent.block, extent.block_offset + extent.length)
            elif extent.block_offset or len(blocks) == BLOCKS_MAX or not self._local.has(extent.block, here):
                return None
            else:
                holders = holders & set(here) if blocks else set(here)
                blocks.append(WholeBlock(extent.block, extent.length))
            position = extent.end
        node = self._local.neighbours.nearest(sorted(holders))
        return None if node is None else Source(node, blocks)

    def _received(self, content: FileVersion, size: int, source: Source, descriptor: int | DfsError) -> None:
        self._pending = self._source = None
        if isinstance(descriptor, DfsError):
            log.debug(event("cannot create a passthrough copy", inode=content.ino, reason=descriptor))
            return
        try:
            if os.fstat(descriptor).st_size == size:
                self._add(content, size, source, descriptor)
        finally:
            os.close(descriptor)

    def _add(self, content: FileVersion, size: int, source: Source, descriptor: int) -> None:
        old = self._copies.get(content.ino)
        if self._backings is None or source.is_withdrawn or (old is not None and old.handles):
            return
        if old is not None:
            self._drop(old)
        try:
            number = self._backings.add(descriptor)
        except OSError as error:
            log.info(event("passthrough disabled: the kernel rejected a backing file", reason=error))
            self._is_refused = True
            return
        self._copies[content.ino] = Copy(content, size, source, number, self._monotonic())
        log.info(event("passthrough enabled for a file", inode=content.ino))

    def _drop(self, copy: Copy) -> None:
        del self._copies[copy.content.ino]
        if self._backings is not None:
            self._backings.remove(copy.number)


def writes(flags: int) -> bool:
    """Return whether open(2) with these flags can modify a file."""
    return flags & os.O_ACCMODE != os.O_RDONLY or bool(flags & os.O_TRUNC)
