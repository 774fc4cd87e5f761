"""opendir(3) and readdir(3): from the cache if it has the whole listing, and otherwise from the namenode."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from dfslib.errors import NotFound, Stale
from dfslib.model import Attr, FileType, InodeId
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.vfs.cache.open_directories import Fetch, OpenDirectories, OpenDirectory
from dfslib.vfs.cache.stable_cookies import StableCookies
from dfslib.vfs.filesystem import KERNEL_PID, Caller, DirectoryEntry, Handle, Opened
from dfslib.vfs.ops.estale_retries import OPEN_S, Retries
from dfslib.vfs.ops.lookup import Lookups


class DirectoryReader:
    def __init__(
        self, directories: OpenDirectories, lookups: Lookups, names: Dentries, retries: Retries,
        leases: LeaseTable, *, has_stable_cookies: bool,
    ) -> None:  # fmt: skip
        self._directories = directories
        self._lookups = lookups
        self._names = names
        self._retries = retries
        self._leases = leases
        self._stable = StableCookies(lookups.entries) if has_stable_cookies else None

    async def open(self, caller: Caller, ino: InodeId) -> Opened:
        fetch: Fetch = self._lookups.entries
        if caller.pid == KERNEL_PID:  # it searches for the name of a directory on the path to a file handle
            fetch = partial(self._lookups.entries_with_snapshots, caller)
        directory = OpenDirectory(ino, fetch, self._leases)
        since_s, asked = self._retries.since_s(caller, ino), self._retries.resumed.asked(caller)
        await directory.begin()  # after its reply, all earlier invalidations have arrived
        if self._names.may_be_stale(ino, since_s=since_s, asked=asked) and self._retries.refuse(caller, ino, OPEN_S):
            raise Stale
        self._retries.done(caller)
        return Opened(self._directories.add(directory))

    def find_open(self, caller: Caller, ino: InodeId) -> Opened | None:
        """See FileSystem.find_directory."""
        if caller.pid == KERNEL_PID:
            return None
        since_s = self._retries.since_s(caller, ino)
        if self._names.may_be_stale(ino, since_s=since_s) or (entries := self._lookups.known_entries(ino)) is None:
            return None
        directory = OpenDirectory(ino, self._lookups.entries, self._leases)
        directory.begin_with(entries)
        self._retries.done(caller)
        return Opened(self._directories.add(directory))

    async def read(self, caller: Caller, handle: Handle, cookie: int) -> Sequence[DirectoryEntry]:
        directory = self._directories.get(handle)
        own = Attr(directory.ino, FileType.DIRECTORY, 0o755)
        if cookie < 2:
            with suppress(NotFound):
                own = await self._lookups.getattr(caller, directory.ino)
        return await (
            directory.read(cookie, own) if self._stable is None else self._stable.read(directory, cookie, own)
        )

    def find(self, handle: Handle, cookie: int) -> Sequence[DirectoryEntry] | None:
        """See FileSystem.find_entries."""
        if self._stable is not None:
            return None
        directory = self._directories.get(handle)
        if cookie >= 2:
            return directory.find(cookie, Attr(directory.ino, FileType.DIRECTORY, 0o755))
        own = self._lookups.find_attr(directory.ino)
        return None if own is None else directory.find(cookie, own)
