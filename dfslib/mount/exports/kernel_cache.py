"""How the kernel hears that what it has cached of exports is wrong."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from dfslib.model import Attr, InodeId
from dfslib.mount.exports.places import ExportedInode
from dfslib.mount.exports.told import Dropped
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.filesystem import Notifier

_TAKEN_S: Final = 0.9
"""By then a program has taken the answer to its lookup, as good as surely."""


class ExportedKernelCache:
    """Does nothing before `attach`."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks
        self._notifier: Notifier | None = None

    def attach(self, notifier: Notifier) -> None:
        self._notifier = notifier

    def knows(self, ino: InodeId) -> bool:
        return self._notifier is not None and self._notifier.knows(ino)

    @property
    def can_expire(self) -> bool:
        """As `Notifier.can_expire`."""
        return self._notifier is not None and self._notifier.can_expire

    def expire(self, names: Sequence[Dropped]) -> None:
        """It is to ask for these again before it uses them."""
        known = [dropped for dropped in names if self.knows(dropped.ino)]
        if known and self._notifier is not None:
            self._tasks.spawn(_expire_twice(self._notifier, known), "names of exports")

    async def before_open(self, place: ExportedInode, attr: Attr, cuts: int) -> None:
        """It may have the attributes of another version, and would read as far as the file went then. `cuts`: as
        `place` had them before the attributes were asked for."""
        if self._notifier is not None:
            # Old pages go first, though the open drops them: the last one has zeros past the old end.
            await self._notifier.invalidate_inode(place.ino, attributes_only=place.has_pages)
            await _show_end(self._notifier, place, attr, cuts)
            place.shown = attr.version

    async def before_lock(self, place: ExportedInode, attr: Attr) -> None:
        """Return when it has nothing of the file from before, nor of the names that were to expire. `attr`: as they
        are under the lock, with each size that this mount has set."""
        if self._notifier is not None:
            contents, cuts = place.contents, place.cuts
            await self._notifier.expire([], [])  # behind what it is told of the names
            await self._notifier.invalidate_inode(place.ino)
            await _show_end(self._notifier, place, attr, cuts)
            place.cached = max(place.cached, contents)


async def _show_end(notifier: Notifier, place: ExportedInode, attr: Attr, cuts: int) -> None:
    """Unless a program here has set the size since: the kernel has that from its answer."""
    await notifier.show_end(place.ino, lambda: attr.size if place.cuts == cuts else 0)


async def _expire_twice(notifier: Notifier, known: Sequence[Dropped]) -> None:
    """The kernel may be taking an answer with one of them just now, and does not say when it has."""
    names, inodes = [(one.directory, one.name) for one in known], [one.ino for one in known]
    await notifier.expire(names, inodes)
    await asyncio.sleep(_TAKEN_S)
    await notifier.expire(names, inodes)
