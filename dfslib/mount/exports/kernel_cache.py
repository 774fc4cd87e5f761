"""Invalidates the kernel's cached names, attributes and pages of exported files."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from dfslib.model import Attr, InodeId
from dfslib.mount.exports.name_cache import Dropped
from dfslib.mount.exports.places import ExportedInode
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Notifier

_TAKEN_S: Final = 0.9
"""The time after which the kernel has almost certainly processed the reply to a lookup."""


class ExportedKernelCache:
    """Sends invalidations for exported files. Does nothing before `attach`."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._notifier: Notifier | None = None

    def attach(self, notifier: Notifier) -> None:
        self._notifier = notifier

    def knows(self, ino: InodeId) -> bool:
        return self._notifier is not None and self._notifier.knows(ino)

    @property
    def can_expire(self) -> bool:
        """See `Notifier.can_expire`."""
        return self._notifier is not None and self._notifier.can_expire

    def expire(self, names: Sequence[Dropped]) -> None:
        """Make the kernel look these names up again before it uses them."""
        known = [dropped for dropped in names if self.knows(dropped.ino)]
        if known and self._notifier is not None:
            self._tasks.spawn(_expire_twice(self._notifier, known), "names of exports")

    async def drop_pages(self, inodes: Iterable[InodeId]) -> None:
        if self._notifier is not None:
            await asyncio.gather(*map(self._notifier.invalidate_inode, inodes))

    async def before_open(self, place: ExportedInode, attr: Attr, truncations: int) -> None:
        """Update the kernel's attributes before an open, so that reads do not stop at an older version's size.

        `truncations` is the inode's count from before `attr` was requested.
        """
        if self._notifier is not None:
            # Drop old pages first, although the open drops them too: the last one has zeros past the old end.
            await self._notifier.invalidate_inode(place.ino, attributes_only=place.has_pages)
            await _show_end(self._notifier, place, attr, truncations)
            place.shown = attr.version

    async def before_lock(self, place: ExportedInode, attr: Attr) -> None:
        """Drop the kernel's cache of the file, and wait for pending expiries of names.

        `attr` must have been read under the lock, and reflect every truncation by this mount.
        """
        if self._notifier is not None:
            contents, truncations = place.contents, place.truncations
            await self._notifier.expire([], [])  # waits for earlier expiries
            await self._notifier.invalidate_inode(place.ino)
            await _show_end(self._notifier, place, attr, truncations)
            place.cached = max(place.cached, contents)


async def _show_end(notifier: Notifier, place: ExportedInode, attr: Attr, truncations: int) -> None:
    """Send the file's size to the kernel, unless a local program has set a newer size since."""
    await notifier.show_end(place.ino, lambda: attr.size if place.truncations == truncations else 0)


async def _expire_twice(notifier: Notifier, known: Sequence[Dropped]) -> None:
    """Expire the names now and again later, because the kernel may still be processing a reply that caches one."""
    names, inodes = [(one.directory, one.name) for one in known], [one.ino for one in known]
    await notifier.expire(names, inodes)
    await asyncio.sleep(_TAKEN_S)
    await notifier.expire(names, inodes)
