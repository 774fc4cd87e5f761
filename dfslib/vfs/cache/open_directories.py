"""Open directories, whose listings continue correctly while the directory changes."""

from __future__ import annotations

import asyncio
from array import array
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from itertools import chain
from typing import Final

from dfslib.errors import BadHandle, InvalidArgument
from dfslib.model import Attr, Entry, FileType, InodeId
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.filesystem import DirectoryEntry, Handle

_PAGE_FIRST: Final = 64
_PAGE_MAX: Final = 2048
_ANSWER: Final = 512
"""Entries offered to the kernel at a time. It uses as many as fit."""
DOTS: Final = 2
"""The cookies up to this one follow `.` and `..`."""

Fetch = Callable[[InodeId, bytes, int], Awaitable[tuple[list[Entry], bool]]]
"""(directory, name to start after, limit) -> entries sorted by name, and whether more follow"""


class _Names:
    """The names returned so far, in order, packed into one buffer. A cookie is an index into them."""

    def __init__(self) -> None:
        self._text = bytearray()
        self._ends = array("Q")

    def __len__(self) -> int:
        return len(self._ends)

    def append(self, name: bytes) -> None:
        self._text += name
        self._ends.append(len(self._text))

    def last_before(self, count: int) -> bytes:
        """Return the last of the first `count` names, or b"" if `count` is 0."""
        if not count:
            return b""
        start = self._ends[count - 2] if count > 1 else 0
        return bytes(self._text[start : self._ends[count - 1]])

    def count_through(self, name: bytes) -> int | None:
        """Return the number of names up to and including `name`, or None if it is not among them."""
        count = bisect_left(range(len(self) + 1), name, key=self.last_before)
        return count if count <= len(self) and self.last_before(count) == name else None

    def cut(self, count: int) -> None:
        del self._ends[count:]
        del self._text[self._ends[-1] if self._ends else 0 :]


class OpenDirectory:
    """The listing of one directory handle.

    Entries are fetched again when `leases` shows a change, or that their leases were released.
    """

    def __init__(self, ino: InodeId, fetch: Fetch, leases: LeaseTable) -> None:
        self.ino = ino
        self._fetch = fetch
        self._leases = leases
        self._names = _Names()
        self._page: list[Entry] = []
        self._page_at = 0
        """The index of the page's first entry."""
        self._forgotten = b""
        """The last name in the page that the mount has evicted."""
        self._more = True
        self._fetched_at = -1
        self._epoch = 0
        """The epoch from before the page was requested."""
        self._limit = _PAGE_FIRST
        self._lock = asyncio.Lock()

    async def begin(self) -> None:
        """Fetch the first page, for use by the first `read`."""
        await self._fetch_from(0)

    def begin_with(self, entries: list[Entry]) -> None:
        """Like `begin`, with the complete listing already known."""
        self._page, self._more, self._fetched_at = entries, False, self._leases.changes
        self._epoch = self._leases.epoch

    async def read(self, cookie: int, own: Attr) -> list[DirectoryEntry]:
        """Return some entries after the cookie, or none at the end. `own` holds the directory's attributes.

        Raises InvalidArgument for a cookie that was never issued.
        """
        async with self._lock:  # concurrent reads of one handle would mix up the indexes
            return await self._read(cookie, own)

    async def read_after(self, name: bytes, own: Attr) -> list[DirectoryEntry]:
        """Like `read`, after a name that need not exist. Unless this handle has returned it, its cookies start over."""
        async with self._lock:
            if (count := self._names.count_through(name)) is None:
                self._names.cut(0)
                self._names.append(name)
                count, self._fetched_at = 1, -1
            return await self._read(count + DOTS, own)

    async def _read(self, cookie: int, own: Attr) -> list[DirectoryEntry]:
        index = self._seek(cookie)
        entries = self._known(index)
        return self._issue(cookie, own, await self._fetch_from(index) if entries is None else entries)

    def find(self, cookie: int, own: Attr) -> list[DirectoryEntry] | None:
        """Like `read`, but return None if entries must be fetched."""
        entries = None if self._lock.locked() else self._known(self._seek(cookie))
        return None if entries is None else self._issue(cookie, own, entries)

    def forget(self, name: bytes) -> None:
        """Make sure that the name is fetched before it is returned again."""
        if self._page and name <= self._page[-1].name:
            self._forgotten = max(self._forgotten, name)

    def _seek(self, cookie: int) -> int:
        """Return the index of the first name after the cookie, and discard the names from that index on."""
        if not 0 <= cookie <= len(self._names) + DOTS:
            raise InvalidArgument(f"invalid directory offset {cookie}")
        index = max(0, cookie - DOTS)
        if index != len(self._names):
            self._names.cut(index)
        if index == 0:
            self._limit = _PAGE_FIRST
        return index

    def _issue(self, cookie: int, own: Attr, entries: list[Entry]) -> list[DirectoryEntry]:
        found = [DirectoryEntry(name, attr, index) for name, attr, index in _dots(own) if index > cookie]
        for entry in entries[:_ANSWER]:
            self._names.append(entry.name)
            found.append(DirectoryEntry(entry.name, entry.attr, len(self._names) + DOTS))
        return found

    def _known(self, index: int) -> list[Entry] | None:
        """Return the entries from this index on, if they are cached and still valid."""
        offset = index - self._page_at
        if 0 <= offset < len(self._page) and self._page[offset].name <= self._forgotten:
            self._fetched_at = -1
        if self._fetched_at != self._leases.changes or offset < 0 or (offset >= len(self._page) and self._more):
            return None
        entries = self._page[offset : offset + _ANSWER]
        inodes = chain([self.ino], (entry.attr.ino for entry in entries))
        return None if self._leases.was_any_released(inodes, self._epoch) else entries

    async def _fetch_from(self, index: int) -> list[Entry]:
        changes, epoch = self._leases.changes, self._leases.epoch
        self._limit = min(_PAGE_MAX, self._limit * 4) if self._fetched_at == changes else _PAGE_FIRST
        after = self._names.last_before(index)
        entries, more = await self._fetch(self.ino, after, self._limit)
        self._page, self._page_at, self._more, self._fetched_at = entries, index, more, changes
        self._forgotten, self._epoch = b"", epoch
        return entries


class OpenDirectories:
    """The open directories by handle."""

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
        """Call `OpenDirectory.forget` on every handle of the directory."""
        for handle in self._by_inode.get(parent, ()):
            self._by_handle[handle].forget(name)


def _dots(own: Attr) -> list[tuple[bytes, Attr, int]]:
    parent = Attr(own.parent or own.ino, FileType.DIRECTORY, 0o755)
    return [(b".", own, 1), (b"..", parent, 2)]
