"""What the kernel may have cached of this mount, and how it hears that it is wrong."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from dfslib.model import InodeId
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Name, Names, PendingDrop
from dfslib.vfs.cache.directory_attributes import GivenDirectories
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.filesystem import Notifier
from dfslib.wire.session import Invalidate

CACHE_S: Final = 60.0
"""Attributes and names are kept for so long, because changes of others are pushed. A kernel that cannot expire a
dentry on request stops using it after this time."""
_TELLING_S: Final = 60.0
"""A notification waits for reads of the same pages, and these for datanodes."""
_TAKEN_S: Final = (0.05, 1.0)
"""By then a program has taken the answer to its lookup: mostly, and as good as surely."""


class KernelCache:
    """`monotonic`: seconds. `names`, `on_forgotten`: see Names."""

    def __init__(
        self,
        tasks: Tasks,
        monotonic: Callable[[], float],
        names: int = 0,
        on_forgotten: Callable[[InodeId, bytes], None] = lambda parent, name: None,
    ) -> None:
        self.directories = GivenDirectories(self.knows)
        self.names = Names(monotonic, self.directories.has, names, on_forgotten, self._begin_eviction)
        self._tasks = tasks
        self._monotonic = monotonic
        self._notifier: Notifier | None = None
        self._pages: dict[InodeId, int] = {}
        """The version of which the kernel's pages of an inode are, where that is known."""
        self._unwatched: set[InodeId] = set()
        """Those of them that others may have changed since: the namenode has told of a change of attributes, and tells
        of no other until it is asked again."""
        self._dropping: dict[InodeId, int] = {}
        """Those of which it may still have older pages, with the version that was opened when that was found."""
        self._doubted_ends: set[InodeId] = set()
        """Those that may be longer than the kernel has them. No answer with attributes ends that doubt: the kernel
        drops one that a notification overtakes."""
        self._telling: dict[InodeId, asyncio.Task[None]] = {}
        """The last notification of each inode that is under way; it ends behind those before."""

    def attach(self, notifier: Notifier) -> None:
        self._notifier = notifier

    def knows(self, ino: InodeId) -> bool:
        """Whether it may have the inode's attributes."""
        return self._notifier is not None and self._notifier.knows(ino)

    # Changes of others.

    def others_changed(self, push: Invalidate) -> None:
        for ino in (*push.contents, *push.attributes):  # behind the latter the namenode may tell of no more
            self.doubt_end(ino)
        for ino in push.contents:
            if self.knows(ino):  # it has forgotten most of what it removed, before that is freed
                self.drop_inode(ino)
            else:
                self._forget_pages(ino)
        for ino in push.attributes:
            if ino in self._pages:
                self._unwatched.add(ino)
            self.drop_attributes(ino)
        for parent, name in push.names:
            drop = self.names.changed(parent, name)
            if self._notifier is None:
                self.names.dropped(drop)
            else:
                self._tasks.spawn(self._drop_name(self._notifier.invalidate_entry(parent, name), drop), "drop name")

    def can_forget_directory(self, directory: InodeId) -> bool:
        """Return False if the kernel has names of the directory cached and cannot expire them. Dropping them instead
        would detach the mounts below them."""
        if self._notifier is None or self._notifier.can_expire:
            return True
        return not any(self.knows(ino) for _, ino in self.names.cached(directory))

    async def forget_directory(self, directory: InodeId) -> bool:
        """Make the kernel request the directory's attributes and names again before it uses them, including those in
        replies that are in flight. Return False as soon as that turns out to be impossible."""
        if self._notifier is None:
            return True
        for _ in range(2):  # who looks again after that is known at the namenode
            if not self.can_forget_directory(directory):
                return False
            with self.names.forgetting_below(directory) as names:
                await self._notifier.expire(names, [directory])
        return True

    def _begin_eviction(self) -> None:
        self._tasks.spawn(self._evict(), "evict names")

    async def _evict(self) -> None:
        with self.names.evicting(self.knows) as names:
            if not names or self._notifier is None:
                return
            if self._notifier.can_expire:
                await self._notifier.expire(names, [])
            else:
                await asyncio.sleep(CACHE_S)

    def drop_attributes(self, ino: InodeId) -> None:
        if self._notifier is not None:
            self._tell(ino, self._notifier.invalidate_inode(ino, attributes_only=True))

    def attributes_are_old(self, ino: InodeId) -> None:
        """An answer that the kernel is being given now has attributes from before a change. When it has taken them it
        does not say; so it is told twice."""
        self._tasks.spawn(self._drop_attributes_soon(ino), "drop attributes")

    async def _drop_attributes_soon(self, ino: InodeId) -> None:
        self.doubt_end(ino)  # only now does the kernel know it
        for delay_s in _TAKEN_S:
            await asyncio.sleep(delay_s)
            if self._notifier is not None:
                await self._notifier.invalidate_inode(ino, attributes_only=True)

    def drop_inode(self, ino: InodeId) -> None:
        """Its attributes and pages are not what it is."""
        self._forget_pages(ino)
        if self._notifier is not None:
            self._tell(ino, self._notifier.invalidate_inode(ino))

    def drop_all(self) -> None:
        """Drop all attributes and pages, because invalidations no longer arrive. For names, see
        mount/revalidate/reconnect.py."""
        self._pages.clear()
        self._unwatched.clear()
        self._dropping.clear()
        self.names.disconnected()
        if self._notifier is not None:
            # Attributes go first. A path walk then waits in GETATTR, whose failure is harmless. If a LOOKUP of an
            # expired dentry fails, the kernel drops the dentry and the mounts below it.
            self._tasks.spawn(_until_done(self._notifier.invalidate_all()), "notify kernel")
            self._tasks.spawn(self.expire_names(), "expire names")

    async def expire_names(self) -> bool:
        """Make the kernel look up every name again before it uses it. Return False if it lacks that ability."""
        if self._notifier is None or not self._notifier.can_expire:
            return False
        await self._notifier.expire([name for name, _ in self.cached_names()], [])
        return True

    def cached_names(self) -> list[tuple[Name, InodeId]]:
        """Return the names that the kernel may use without a lookup, with their inodes. Directories come first."""
        directories: list[tuple[Name, InodeId]] = []
        others: list[tuple[Name, InodeId]] = []
        for entry in self.names.cached():
            if self.knows(entry[1]):
                (directories if self.directories.has(entry[1]) else others).append(entry)
        return directories + others

    async def until_notified(self) -> None:
        """Wait until the kernel has processed all notifications about names that are queued."""
        if self._notifier is not None:
            await self._notifier.expire([], [])

    async def _drop_name(self, dropping: Awaitable[None], drop: PendingDrop | None) -> None:
        try:
            await dropping
        finally:
            self.names.dropped(drop)

    def name_is_old(self, parent: InodeId, name: bytes) -> None:
        """An answer that the kernel is being given now has a name from before a change: as `attributes_are_old`."""
        self._tasks.spawn(self._expire(parent, name, self.names.changed(parent, name), _TAKEN_S), "drop old name")

    def name_may_lead_to(self, parent: InodeId, name: bytes, ino: InodeId) -> None:
        """A rename that is being answered may move a dentry of this inode there, which the name need not lead to. The
        kernel is told without delay, so that it has heard before the next rename, which would hand the doubt on."""
        self.names.learn(parent, name, ino)
        self._tasks.spawn(self._expire(parent, name, self.names.changed(parent, name), [0.0]), "drop old name")

    async def _expire(self, parent: InodeId, name: bytes, drop: PendingDrop | None, delays_s: Sequence[float]) -> None:
        try:
            for delay_s in delays_s:
                await asyncio.sleep(delay_s)
                if self._notifier is not None and self._notifier.can_expire:  # it may be right, and be worked in
                    await self._notifier.expire([(parent, name)], [])
                elif self._notifier is not None:
                    await self._notifier.invalidate_entry(parent, name)
        finally:
            self.names.dropped(drop)

    def _tell(self, ino: InodeId, telling: Awaitable[None]) -> None:
        task = self._tasks.spawn(_until_done(telling, self._telling.get(ino)), "notify kernel")
        self._telling[ino] = task
        task.add_done_callback(lambda _: self._told(ino, task))

    def _told(self, ino: InodeId, task: asyncio.Task[None]) -> None:
        if self._telling.get(ino) is task:
            del self._telling[ino]

    async def has_been_told(self, ino: InodeId) -> bool:
        """Return when the kernel has dropped what it was told to drop of the inode: what it asks of it after this is
        fresh. False where that takes too long."""
        if (task := self._telling.get(ino)) is None:
            return True
        done, _ = await asyncio.wait([task], timeout=_TELLING_S)
        return bool(done)

    async def write_back(self, ino: InodeId) -> None:
        """Have the kernel write what programs have stored in mapped pages: it does that when it drops them."""
        self.drop_inode(ino)
        await self.has_been_told(ino)

    def is_being_told(self, ino: InodeId) -> bool:
        """Whether it has still to drop something of it."""
        return ino in self._telling

    # Sizes.

    def doubt_end(self, ino: InodeId) -> None:
        """Others may have made it longer."""
        if self.knows(ino):
            self._doubted_ends.add(ino)

    def is_end_doubted(self, ino: InodeId) -> bool:
        return ino in self._doubted_ends

    def show_end(self, file: File) -> None:
        """As `Notifier.show_end`, where that is in doubt. Also with attributes that have changed again since: they have
        all that was written before they were asked for."""
        if self._notifier is not None and file.ino in self._doubted_ends:
            # Else the zeros past the old end are written back with a changed last page. Behind O_TRUNC no page may be.
            if file.may_be_mapped and file.attr.size:
                self._tell(file.ino, self._notifier.invalidate_inode(file.ino))
            self._tell(file.ino, _show_end(self._notifier, file, file.attr.size, self._telling.get(file.ino)))
            if file.fresh:
                self._doubted_ends.remove(file.ino)

    # Pages.

    def opened(self, handle: OpenFile) -> bool:
        """Whether the pages that the kernel has are those of the file's version. Else it drops them, some time behind
        the answer and in the thread that opens (fs/fuse/file.c): who comes before that has to drop them, too."""
        ino, version = handle.file.ino, handle.file.attr.version
        if self._pages.get(ino) != version:
            self._pages[ino] = self._dropping[ino] = version
        self._unwatched.discard(ino)
        handle.drops_before = self._dropping.get(ino)
        return handle.drops_before is None

    def used(self, handle: OpenFile) -> None:
        """A program reads, writes or closes it: so open(2) has returned, and has dropped what it was to."""
        if handle.drops_before is not None and handle.drops_before == self._dropping.get(handle.file.ino):
            del self._dropping[handle.file.ino]

    def changed_here(self, ino: InodeId, version: int) -> None:
        """This mount made the version; the kernel's pages went along, unless others have changed it, too."""
        if ino in self._unwatched:
            self._forget_pages(ino)
        elif ino in self._pages:
            self._pages[ino] = version

    def forget(self, ino: InodeId) -> None:
        self._forget_pages(ino)
        self._doubted_ends.discard(ino)
        self.directories.forget(ino)
        self.names.forget(ino)

    def _forget_pages(self, ino: InodeId) -> None:
        self._pages.pop(ino, None)
        self._dropping.pop(ino, None)
        self._unwatched.discard(ino)


async def _until_done(telling: Awaitable[None], before: asyncio.Task[None] | None = None) -> None:
    await telling
    await _behind(before)


async def _show_end(notifier: Notifier, file: File, size: int, before: asyncio.Task[None] | None) -> None:
    """Behind the dropping of its pages: the last of them has zeros past the old end. `size`: from before that."""
    await _behind(before)
    await notifier.show_end(file.ino, lambda: min(size, file.attr.size))


async def _behind(before: asyncio.Task[None] | None) -> None:
    if before is not None and not before.done():
        await asyncio.wait([before])
