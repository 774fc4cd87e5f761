"""Keeps chmod(2), chown(2), link(2) and similar calls from changing a file that no longer has the name they used.

The kernel resolves a path from its cache and sends only the inode. If another host has changed a name on that path,
the call is answered ESTALE, and the kernel resolves the path again and retries once (`retry_estale` in fs/open.c,
fs/utimes.c, fs/xattr.c and fs/namei.c). It does not retry fchmod(2) and its relatives, and FUSE does not say which of
the two a program called. But those need an open descriptor: if the inode has none on this mount, the call has a path.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Final

from dfslib.errors import NotFound, Stale
from dfslib.model import FileType, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.cache.open_directories import OpenDirectories
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.filesystem import Caller
from dfslib.vfs.ops.estale_retries import OPEN_S, Retries
from dfslib.vfs.ops.lookup import Lookups
from dfslib.wire import session as wire

_KNOWN_OPENS: Final = (FileType.FILE, FileType.DIRECTORY, FileType.SYMLINK)
"""The kernel opens FIFOs and devices without asking the mount."""


class PathCalls:
    def __init__(
        self, session: SessionClient, files: OpenFiles, directories: OpenDirectories, lookups: Lookups,
        names: Dentries, retries: Retries,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._directories = directories
        self._lookups = lookups
        self._names = names
        self._retries = retries

    def checked_unless_open(self, caller: Caller, ino: InodeId) -> AbstractAsyncContextManager[None]:
        """As `checked`, for a call that may also have been made on a descriptor."""
        if self._files.has_descriptor(ino) or self._directories.have(ino):
            return nullcontext()
        return self.checked(caller, ino, has_path=False)

    @asynccontextmanager
    async def checked(self, caller: Caller, ino: InodeId, *, has_path: bool = True) -> AsyncIterator[None]:
        """Raise Stale if the caller's path may no longer lead to the inode, unless this is already its retry."""
        if not self._retries.is_retry(caller, ino):
            await self._require_current(caller, ino, has_path)
            yield
            return
        try:
            yield
        finally:  # until now, the file that the retry's lookup found was kept open
            self._retries.done(caller)

    async def _require_current(self, caller: Caller, ino: InodeId, has_path: bool) -> None:
        if self._lookups.is_leased(ino):  # a read lease covers every name on the path
            return
        since_s, asked = self._retries.since_s(caller, ino), self._retries.resumed.asked(caller)
        await self._session.call(wire.RENEW)  # invalidations of earlier changes arrive before any answer
        if not self._names.may_be_stale(ino, since_s=since_s, asked=asked):
            return
        if (has_path or await self._may_refuse(ino)) and self._retries.refuse(caller, ino, OPEN_S):
            raise Stale

    async def _may_refuse(self, ino: InodeId) -> bool:
        """Return whether ESTALE is harmless: the call must have had a path, or it would fail anyway."""
        try:
            answer = await self._session.call(wire.GetAttr(ino))
        except NotFound:
            return True  # its name may lead to another file by now
        assert isinstance(answer, wire.Attributes)
        return answer.attr.type in _KNOWN_OPENS
