"""Open directories: listings that go on where they were, whatever happens to the directory meanwhile."""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import Awaitable, Callable
from itertools import chain
from typing import Final

from dfslib.errors import BadHandle, InvalidArgument
from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.filesystem import DirectoryEntry, Handle

_PAGE_FIRST: Final = 64
_PAGE_MOST: Final = 2048
_ANSWER: Final = 512
"""Entries given to the kernel at a time; it takes as many as fit."""
_DOTS: Final = 2

Fetch = Callable[[InodeId, bytes, int], Awaitable[tuple[list[Entry], bool]]]
"""(directory, behind this name, how many) -> entries sorted by name, and whether more follow"""


class _Names:
    """Names in the order in which they were given, in one piece of memory: a cookie is a place here."""

    def __init__(self) -> None:
        self._text = bytearray()
        self._ends = array("Q")

    def __len__(self) -> int:
        return len(self._ends)

    def append(self, name: bytes) -> None:
        self._text += name
        self._ends.append(len(self._text))

    def last_before(self, count: int) -> bytes:
        """The last of the first `count` names; b"" of none."""
        if not count:
            return b""
        start = self._ends[count - 2] if count > 1 else 0
        return bytes(self._text[start : self._ends[count - 1]])

    def cut(self, count: int) -> None:
        del self._ends[count:]
        del self._text[self._ends[-1] if self._ends else 0 :]


class OpenDirectory:
    """`changes`: counts what may make fetched entries wrong; entries from before a change are fetched again. So are
    those of which no change is heard any more, as `invalidations` says."""

    def __init__(self, ino: InodeId, fetch: Fetch, changes: Callable[[], int], invalidations: Invalidations) -> None:
        self.ino = ino
        self._fetch = fetch
        self._changes = changes
        self._invalidations = invalidations
        self._names = _Names()
        self._page: list[Entry] = []
        self._page_at = 0
        """The place of the page's first entry."""
        self._forgotten = b""
        """The last of the page's names that the mount has forgotten."""
        self._more = True
        self._fetched_at = -1
        self._mark = 0
        """Of the invalidations, from before the page was asked for."""
        self._limit = _PAGE_FIRST
        self._turn = asyncio.Lock()

    async def begin(self) -> None:
        """Fetch the first entries, of which the first `read` makes use."""
        await self._fetch_from(0)

    def begin_with(self, entries: list[Entry]) -> None:
        """As `begin`: these are all."""
        self._page, self._more, self._fetched_at = entries, False, self._changes()
        self._mark = self._invalidations.now()

    async def read(self, cookie: int, own: Attr) -> list[DirectoryEntry]:
        """Some entries behind the cookie, none at the end. `own`: the directory's attributes. Raises
        InvalidArgument for a cookie that was never given."""
        async with self._turn:  # two that read the same open directory would mix the places of its names
            place = self._place(cookie)
            entries = self._known(place)
            return self._given(cookie, own, await self._fetch_from(place) if entries is None else entries)

    def find(self, cookie: int, own: Attr) -> list[DirectoryEntry] | None:
        """What `read` would answer, where nothing has to be fetched for it. Raises as `read`."""
        entries = None if self._turn.locked() else self._known(self._place(cookie))
        return None if entries is None else self._given(cookie, own, entries)

    def forget(self, name: bytes) -> None:
        """It is fetched before it is given again."""
        if self._page and name <= self._page[-1].name:
            self._forgotten = max(self._forgotten, name)

    def _place(self, cookie: int) -> int:
        """Of the first name to be given, with the names that were given before."""
        if not 0 <= cookie <= len(self._names) + _DOTS:
            raise InvalidArgument(f"no entry of this directory has the place {cookie}")
        place = max(0, cookie - _DOTS)
        if place != len(self._names):
            self._names.cut(place)
        if place == 0:
            self._limit = _PAGE_FIRST
        return place

    def _given(self, cookie: int, own: Attr, entries: list[Entry]) -> list[DirectoryEntry]:
        found = [DirectoryEntry(name, attr, place) for name, attr, place in _dots(own) if place > cookie]
        for entry in entries[:_ANSWER]:
            self._names.append(entry.name)
            found.append(DirectoryEntry(entry.name, entry.attr, len(self._names) + _DOTS))
        return found

    def _known(self, place: int) -> list[Entry] | None:
        """Those from `place` on, where they are here, and as fresh as the last change."""
        offset = place - self._page_at
        if 0 <= offset < len(self._page) and self._page[offset].name <= self._forgotten:
            self._fetched_at = -1
        if self._fetched_at != self._changes() or offset < 0 or (offset >= len(self._page) and self._more):
            return None
        entries = self._page[offset : offset + _ANSWER]
        inodes = chain([self.ino], (entry.attr.ino for entry in entries))
        return None if self._invalidations.was_any_forgotten(inodes, self._mark) else entries

    async def _fetch_from(self, place: int) -> list[Entry]:
        changes, mark = self._changes(), self._invalidations.now()
        self._limit = min(_PAGE_MOST, self._limit * 4) if self._fetched_at == changes else _PAGE_FIRST
        after = self._names.last_before(place)
        entries, more = await self._fetch(self.ino, after, self._limit)
        self._page, self._page_at, self._more, self._fetched_at = entries, place, more, changes
        self._forgotten, self._mark = b"", mark
        return entries


class OpenDirectories:
    """By their handles."""

    def __init__(self) -> None:
        self._by_handle: dict[Handle, OpenDirectory] = {}
        self._by_inode: dict[InodeId, set[Handle]] = {}
        self._next = 1

    def add(self, directory: OpenDirectory) -> Handle:
        number = Handle(self._next)
        self._next += 1
        self._by_handle[number] = directory
        self._by_inode.setdefault(directory.ino, set()).add(number)
        return number

    def get(self, handle: Handle) -> OpenDirectory:
        """Raises BadHandle."""
        if (directory := self._by_handle.get(handle)) is None:
            raise BadHandle(f"no open directory has the handle {handle}")
        return directory

    def remove(self, handle: Handle) -> None:
        """Raises BadHandle."""
        ino = self.get(handle).ino
        del self._by_handle[handle]
        self._by_inode[ino].remove(handle)
        if not self._by_inode[ino]:
            del self._by_inode[ino]

    def have(self, ino: InodeId) -> bool:
        return ino in self._by_inode

    def forget(self, parent: InodeId, name: bytes) -> None:
        """As `OpenDirectory.forget`, of all that may have it."""
        for handle in self._by_inode.get(parent, ()):
            self._by_handle[handle].forget(name)


def _dots(own: Attr) -> list[tuple[bytes, Attr, int]]:
    parent = Attr(own.parent or own.ino, FileType.DIRECTORY, 0o755)
    return [(b".", own, 1), (b"..", parent, 2)]
