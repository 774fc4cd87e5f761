"""Files whose bytes the kernel reads from this host's disk, without this process (FUSE passthrough; Linux 6.9, root).

What is open in this way stays so: the kernel reads the one file that it was given, whatever becomes of ours. So it is
for files that nobody changes, and whose blocks a datanode of this host has: it copies them to a file of its own. That
is done for those that are opened more than once, and no program waits for it: until then they are read as all others.

The kernel has rules (fs/fuse/iomode.c), and answers EIO where they are broken: while a file is open in this way, it is
opened in no other, and with no other bytes; and while it is open in another way, not in this one. So each open of a
file comes by here, and counts until the kernel has released it.

A copy is withdrawn with any of its blocks: it may share their place on the disk, and their rot. Where programs still
have it open, the next ones get it with FOPEN_DIRECT_IO, so that their reads come here; mmap(2) alone shows the copy.
"""

from __future__ import annotations

import logging
import os
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from dfslib.errors import DfsError, InUse, NotPermitted, ReadOnly
from dfslib.model import BlockId, InodeId, NodeId
from dfslib.mount.shortcircuit.reads import LocalBlocks
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.layout import WINDOW, KnownExtents
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.data.parts import Parts
from dfslib.vfs.filesystem import Backings, Handle, Opened
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire
from dfslib.wire.local import BLOCKS_MAX, WholeBlock
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.passthrough")

_SIZE_MIN: Final = 1 << 20
"""Smaller ones are read by one request, and then in the kernel's memory anyhow."""
_COPIES_MAX: Final = 128
_COPIES_BYTES: Final = 8 << 30
"""In all copies of this mount, the one that is being made included."""
_UNUSED_S: Final = 300.0
"""For so long a copy takes room on the disk that nobody has open."""
_SEEN_MAX: Final = 4096
_IN_USE: Final = "programs here have the file open as it was before it could be changed"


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
        """As neighbours.Withdrawal."""
        self.is_withdrawn |= node == self.node and any(block in (one.block, None) for one in self.blocks)


class Copy:
    """`number`: the kernel's. `handles`: by whom it is open."""

    def __init__(self, content: FileVersion, size: int, source: Source, number: int, now_s: float) -> None:
        self.content = content
        self.size = size
        self.source = source
        self.number = number
        self.used_s = now_s
        self.handles: set[OpenFile] = set()


class Passthrough:
    """`monotonic`: seconds. `unchanging`: nobody changes what is open here, nor does this mount write. For one event
    loop."""

    def __init__(
        self, session: SessionClient, files: OpenFiles, kernel: KernelCache, parts: Parts, local: LocalBlocks,
        tasks: Tasks, monotonic: Callable[[], float], unchanging: bool,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._kernel = kernel
        self._parts = parts
        self._local = local
        self._tasks = tasks
        self._monotonic = monotonic
        self.unchanging: Final = unchanging
        self._backings: Backings | None = None
        self._is_refused = False
        """The kernel takes no files of this host's datanode."""
        self._copies: dict[InodeId, Copy] = {}
        self._seen: OrderedDict[FileVersion, None] = OrderedDict()
        """Opened once, the last one at the end."""
        self._asked: FileVersion | None = None
        """Being copied; one at a time."""
        self._source: Source | None = None
        """Of that one, once the datanode is asked."""
        local.neighbours.on_withdrawal(self._withdrawn)

    def attach(self, backings: Backings | None) -> None:
        self._backings = backings

    def check(self, ino: InodeId | None, *, writes: bool) -> None:
        """To be asked before anything is done. `ino`: None of what the kernel does not know. Raises ReadOnly, since
        mount(8) may have made the mount writable, and InUse."""
        if not writes:
            return
        if self.unchanging:
            raise ReadOnly("a mount with `passthrough` writes no file")
        copy = self._copies.get(ino) if ino is not None else None
        for handle in copy.handles if copy is not None else ():
            if not (handle.file.fresh and handle.file.attr.immutable):  # which is for the namenode to refuse
                raise InUse(_IN_USE)

    def has_open(self, ino: InodeId) -> bool:
        """Whether the kernel reads the file itself now: then it is opened by `answer` alone."""
        copy = self._copies.get(ino)
        return copy is not None and bool(copy.handles)

    def answer(self, number: Handle, flags: int) -> Opened:
        """How the kernel is to read what was opened; it has to be told in the same step. Raises InUse and
        NotPermitted, and then it is not open."""
        handle = self._files.get(number)
        try:
            copy = self._open(handle, flags)
        except (InUse, NotPermitted):
            self._files.release(number)
            raise
        if copy is None:
            return Opened(number, keep_cache=self._kernel.opened(handle), direct=handle.mode is OpenMode.DIRECT)
        self._files.accesses.note(handle)  # nobody tells when it is read
        # The disk may have its own rules for O_DIRECT: such reads come here.
        return Opened(number, direct=bool(flags & os.O_DIRECT) or copy.source.is_withdrawn, backing=copy.number)

    def _open(self, handle: OpenFile, flags: int) -> Copy | None:
        """What the kernel is to read in place of a file. Raises InUse where it would refuse, and NotPermitted as
        open(2)."""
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
        """By the kernel. To be told before it is closed."""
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
        """The file's content, by others: what nobody has open any more is of no use."""
        copy = self._copies.get(ino)
        if copy is not None and not copy.handles:
            self._drop(copy)

    def tick(self) -> None:
        """To be called each second or so."""
        old_s = self._monotonic() - _UNUSED_S
        for copy in list(self._copies.values()):
            if not copy.handles and copy.used_s < old_s:
                self._drop(copy)

    def _want(self, file: File, content: FileVersion) -> None:
        """Have it copied, if it was opened before."""
        if self._backings is None or self._is_refused or not _SIZE_MIN <= file.attr.size <= _COPIES_BYTES:
            return
        if content not in self._seen:
            self._seen[content] = None
            if len(self._seen) > _SEEN_MAX:
                self._seen.popitem(last=False)
        elif self._asked is None and self._has_room(file.attr.size):
            del self._seen[content]  # where it fails, it is not tried each time
            self._asked = content
            self._tasks.spawn(self._copy(content, file.attr.size), "copy for the kernel")

    def _has_room(self, size: int) -> bool:
        taken = sum(copy.size for copy in self._copies.values())
        return len(self._copies) < _COPIES_MAX and taken + size <= _COPIES_BYTES

    async def _copy(self, content: FileVersion, size: int) -> None:
        found = None
        try:
            found = await self._find(content, size)
        except DfsError as error:
            log.debug(event("no copy for the kernel", inode=content.ino, reason=error))
        finally:  # whatever went wrong: other files may be copied
            if found is None:
                self._asked = None
        if found is not None:
            self._source = found
            self._local.neighbours.copy(found.node, found.blocks, partial(self._given, content, size, found))

    async def _find(self, content: FileVersion, size: int) -> Source | None:
        """The blocks whose bytes are those of the file, in order, where a datanode of this host has all of them."""
        blocks: list[WholeBlock] = []
        holders: set[NodeId] = set()
        layout, known_to, position = KnownExtents(0, 0, [], {}), 0, 0
        while position < size:
            if position >= known_to:
                known_to = position + WINDOW
                answer = await self._session.call(wire.GetLayout(content.ino, position, known_to))
                assert isinstance(answer, wire.Layout)
                if answer.version != content.version:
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

    def _given(self, content: FileVersion, size: int, source: Source, descriptor: int | DfsError) -> None:
        self._asked = self._source = None
        if isinstance(descriptor, DfsError):
            log.debug(event("no copy for the kernel", inode=content.ino, reason=descriptor))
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
            log.info(event("the kernel reads no files itself", reason=error))
            self._is_refused = True
            return
        self._copies[content.ino] = Copy(content, size, source, number, self._monotonic())
        log.info(event("the kernel reads a file itself", inode=content.ino))

    def _drop(self, copy: Copy) -> None:
        del self._copies[copy.content.ino]
        if self._backings is not None:
            self._backings.remove(copy.number)


def writes(flags: int) -> bool:
    """Whether open(2) with these may change a file."""
    return flags & os.O_ACCMODE != os.O_RDONLY or bool(flags & os.O_TRUNC)
