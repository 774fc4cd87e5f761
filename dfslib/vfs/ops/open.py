"""open(2): answered at once under a read lease, and otherwise sent to the namenode."""

from __future__ import annotations

import asyncio
import os
from functools import partial
from typing import Protocol

from dfslib.errors import NotFound, Stale
from dfslib.model import Attr, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.vfs.cache.dentries import FreshNames
from dfslib.vfs.cache.file import open_mode
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.data.prefetch import Prefetcher
from dfslib.vfs.filesystem import Caller, Handle, Opened
from dfslib.vfs.ops.estale_retries import OPEN_S, Retries
from dfslib.vfs.ops.lookup import Lookups
from dfslib.wire.open_modes import OpenMode


class DirectReads(Protocol):
    """Decides whether the kernel reads an open file directly from this host's disk, bypassing this process."""

    @property
    def unchanging(self) -> bool:
        """Whether the mount's options promise that its open files never change."""

    def has_open(self, ino: InodeId) -> bool:
        """Return whether the kernel is reading the file directly. If so, every open must go through `answer`."""

    def answer(self, number: Handle, flags: int) -> Opened:
        """Return how the kernel is to read a new handle. On InUse or NotPermitted the handle is closed."""


class Opener:
    def __init__(
        self, session: SessionClient, files: OpenFiles, lookups: Lookups, kernel: KernelCache, retries: Retries,
        ahead: Prefetcher, passthrough: DirectReads,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._lookups = lookups
        self._kernel = kernel
        self._retries = retries
        self._ahead = ahead
        self._passthrough = passthrough

    def find(self, caller: Caller, ino: InodeId, flags: int) -> Opened | None:
        """See `FileSystem.find_open`.

        This returns None for an ESTALE retry, while a kernel invalidation is pending, and if the kernel may read the
        file directly.
        """
        if open_mode(flags) is not OpenMode.READ or self._passthrough.unchanging:
            return None
        if self._retries.is_expected(caller) or self._passthrough.has_open(ino):
            return None
        if self._kernel.is_invalidating(ino) or self._kernel.is_end_doubted(ino):
            return None
        if self._retries.waited_s(caller) and self._kernel.names.may_be_stale(
            ino, since_s=self._retries.since_s(caller, ino)
        ):
            return None
        answer = self._lookups.find_file(ino) or self._files.find_own(ino)
        if answer is None or answer.attr.immutable:
            return None
        opened = self._files.open_known(answer, flags)
        if opened is None:
            return None
        self._retries.done(caller)
        self._ahead.opened(ino, was_known=not self._lookups.was_just_looked_up(ino))
        handle, number = opened
        return Opened(number, keep_cache=self._kernel.opened(handle))

    async def open(self, caller: Caller, ino: InodeId, flags: int, *, kill_privileges: bool) -> Opened:
        """See `FileSystem.open`."""
        if (known := self.find(caller, ino, flags)) is not None:
            return known
        number = await self.open_if_current(caller, ino, flags, kill_privileges=kill_privileges)
        if self._session.grants_leases and not flags & (os.O_ACCMODE | os.O_TRUNC):
            self._ahead.opened(ino, was_known=False)
        self._kernel.show_end(self._files.get(number).file)
        try:
            await self._kernel.until_invalidated(ino)
        except asyncio.CancelledError:
            self._files.release(number)
            raise
        return self._passthrough.answer(number, flags)

    async def open_if_current(self, caller: Caller, ino: InodeId, flags: int, *, kill_privileges: bool) -> Handle:
        """Open a file at the namenode. Raises Stale if the caller's path may be outdated; the kernel then retries."""
        asked = self._retries.resumed.asked(caller)
        is_moving = self._kernel.names.is_moving(ino, asked)  # the change may be over when the reply arrives
        refuse = partial(self._refuse, caller, asked, is_moving, self._retries.since_s(caller, ino))
        try:
            _, number = await self._files.open(
                ino, flags, kill_privileges=kill_privileges, refuse=refuse, uid=caller.uid
            )
        except NotFound:
            self._retries.refuse(caller, ino, OPEN_S)
            raise Stale from None
        self._retries.done(caller)
        return number

    def _refuse(self, caller: Caller, asked: FreshNames, was_moving: bool, since_s: float, attr: Attr) -> bool:
        if not was_moving and not self._kernel.names.may_be_stale(attr.ino, since_s=since_s, asked=asked):
            return False
        return self._retries.refuse(caller, attr.ino, OPEN_S, is_open=self._files.is_open(attr.ino))
