"""What the kernel of a mount's host has cached: names and pages, for as long as it was told to.

As fs/fuse does: what is invalidated while an answer is on its way is not kept when it comes.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from dfslib.errors import NotFound, Stale
from dfslib.model import InodeId
from dfslib.mount.vfs import VFS
from dfslib.vfs.cache.file import OpenFile
from dfslib.vfs.filesystem import Caller

Name = tuple[InodeId, bytes]
EXCHANGE: Final = 2
"""RENAME_EXCHANGE of rename(2)."""
_thread_ids: Final[WeakKeyDictionary[object, int]] = WeakKeyDictionary()
_unused_ids: Final = itertools.count(1)


def caller(uid: int = 0) -> Caller:
    """Each task is a thread of its own: a mount knows the second attempt of a system call by its thread."""
    task = asyncio.current_task()
    if task not in _thread_ids:
        _thread_ids[task] = next(_unused_ids)
    return Caller(uid, 0, _thread_ids[task])


class Kernel:
    """The notifier of one mount."""

    backings = None
    can_expire = True

    def __init__(self) -> None:
        self.used: set[InodeId] = set()
        """Directories in which programs work: it forgets none of them."""
        self._names: dict[Name, tuple[InodeId, float]] = {}
        """Where they lead, and until when."""
        self._pages: dict[InodeId, bytes] = {}
        self._dropped: Counter[object] = Counter()
        """How often something was invalidated."""
        self._directory_locks: defaultdict[InodeId, asyncio.Lock] = defaultdict(asyncio.Lock)
        """A rename holds one, and notifications of names wait for it. Lookups do not: Linux checks a name that it has
        without (fuse_dentry_revalidate)."""

    def attach(self, vfs: VFS) -> None:
        """It heeds `keep_cache` in the answer to each open, also of programs that ask the mount without it."""
        vfs.attach(self)
        opened = vfs._kernel.opened

        def heed(handle: OpenFile) -> bool:
            if not (keeps := opened(handle)):
                self.written(handle.file.ino)
            return keeps

        vfs._kernel.opened = heed  # type: ignore[method-assign]

    async def invalidate_inode(self, ino: InodeId, *, attributes_only: bool = False) -> None:
        if not attributes_only:
            self.written(ino)

    async def show_end(self, ino: InodeId, size: Callable[[], int]) -> None:
        """It asks for the size at each read."""

    async def invalidate_entry(self, parent: InodeId, name: bytes, *, expire_only: bool = False) -> None:
        async with self._directory_locks[parent]:
            self.unlinked((parent, name))

    async def expire(self, names: Sequence[Name], inodes: Sequence[InodeId]) -> None:
        for parent, name in names:
            await self.invalidate_entry(parent, name)

    def knows(self, ino: InodeId) -> bool:
        """A directory is kept as long as a name in it is."""
        return ino in self.used or any(ino in (known, parent) for (parent, _), (known, _) in self._names.items())

    async def invalidate_all(self) -> None:
        for ino in list(self._pages):
            await self.invalidate_inode(ino)

    def written(self, ino: InodeId) -> None:
        """What it has of the content is not right any more."""
        self._dropped["pages", ino] += 1
        self._pages.pop(ino, None)

    async def rename(self, vfs: VFS, directory: InodeId, name: bytes, new_name: bytes, flags: int = 0) -> None:
        """renameat2(2). Linux moves the dentries that it had before it asked (vfs_rename in fs/namei.c), whatever
        others have done to these names since, and whatever a lookup has found by them."""
        old, new = (directory, name), (directory, new_name)
        moves = {old: new, new: old} if flags & EXCHANGE else {old: new}
        async with self._directory_locks[directory]:
            for source in moves:
                with suppress(NotFound, Stale):  # the mount is to say so once more
                    await self.lookup(vfs, source)
            moved = {target: self._names[source] for source, target in moves.items() if source in self._names}
            await vfs.rename(caller(), *old, *new, flags)
            self.unlinked(old)
            self.unlinked(new)
            self._names |= moved

    def unlinked(self, name: Name) -> None:
        """By a program here. A lookup that is under way does not bring it back: Linux has the two wait for each other,
        by the directory's lock (Documentation/filesystems/directory-locking.rst)."""
        self._dropped[name] += 1
        self._names.pop(name, None)

    async def read(self, vfs: VFS, name: Name) -> bytes:
        """open(2), all of the file, close(2). Where lookup or open is refused as stale, both are done anew."""
        try:
            ino = await self.lookup(vfs, name)
            opened = await vfs.open(caller(), ino, os.O_RDONLY)
        except Stale:
            self._names.pop(name, None)
            ino = await self.lookup(vfs, name)
            opened = await vfs.open(caller(), ino, os.O_RDONLY)
        try:
            if ino not in self._pages:
                mark = self._dropped["pages", ino]
                size = (await vfs.getattr(caller(), ino, opened.handle)).size
                data = b"".join(bytes(piece) for piece in await vfs.read(opened.handle, 0, size + 1))
                if len(data) > size and (await vfs.getattr(caller(), ino, opened.handle)).size > size:
                    data = data[:size]  # it has grown meanwhile: as on a disk, the rest is of the new content
                    self.written(ino)
                if mark != self._dropped["pages", ino]:
                    return data
                self._pages[ino] = data
            return self._pages[ino]
        finally:
            await vfs.release(opened.handle)

    async def lookup(self, vfs: VFS, name: Name) -> InodeId:
        """One step along a path. Raises NotFound, Stale."""
        ino, until_s = self._names.get(name, (InodeId(0), 0.0))
        if until_s > time.monotonic():
            return ino
        mark = self._dropped[name]
        if vfs.is_missing(caller(), *name):
            raise NotFound
        attr = vfs.find_name(caller(), *name) or await vfs.lookup(caller(), *name)
        if mark == self._dropped[name]:
            self._names[name] = attr.ino, time.monotonic() + vfs.cache_s(attr.ino)
        return attr.ino
