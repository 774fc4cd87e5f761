"""open(2): answered at once under a read lease (cache/read_leases.py), and otherwise sent to the namenode."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Collection
from functools import partial
from typing import Protocol

from dfslib.errors import DfsError, NotFound, Stale
from dfslib.model import Attr, InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import FreshNames
from dfslib.vfs.cache.file import open_mode
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.kernel import KernelCache
from dfslib.vfs.cache.read_leases import ReadLeases
from dfslib.vfs.cache.tree import TreeCache
from dfslib.vfs.data.open_files import OpenFiles
from dfslib.vfs.data.prefetch import Prefetcher
from dfslib.vfs.filesystem import Caller, Handle, Opened
from dfslib.vfs.ops.estale_retries import OPEN_S, Retries
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire
from dfslib.wire.open_modes import OpenMode

log = logging.getLogger("dfs.opening")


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
        self, session: SessionClient, files: OpenFiles, tree: TreeCache, leases: ReadLeases,
        invalidations: Invalidations, kernel: KernelCache, retries: Retries, ahead: Prefetcher,
        passthrough: DirectReads, tasks: Tasks,
    ) -> None:  # fmt: skip
        self._session = session
        self._files = files
        self._tree = tree
        self._leases = leases
        self._invalidations = invalidations
        self._kernel = kernel
        self._retries = retries
        self._ahead = ahead
        self._passthrough = passthrough
        self._tasks = tasks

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
        answer = self._leases.find(ino) or self._files.find_own(ino)
        if answer is None or answer.attr.immutable:
            return None
        opened = self._files.open_known(answer, flags)
        if opened is None:
            return None
        self._retries.done(caller)
        self._ahead.opened(ino, was_known=not self._leases.was_just_looked_up(ino))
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
            _, number = await self._files.open(ino, flags, kill_privileges=kill_privileges, refuse=refuse)
        except NotFound:
            self._retries.refuse(caller, ino, OPEN_S)
            raise Stale from None
        self._retries.done(caller)
        return number

    def _refuse(self, caller: Caller, asked: FreshNames, was_moving: bool, since_s: float, attr: Attr) -> bool:
        if not was_moving and not self._kernel.names.may_be_stale(attr.ino, since_s=since_s, asked=asked):
            return False
        return self._retries.refuse(caller, attr.ino, OPEN_S, is_open=self._files.is_open(attr.ino))

    def recalled(self, recall: wire.Recall) -> None:
        """Handle the recall of read leases."""
        self._invalidations.recalled()
        leads_to_directory = False
        for ino in recall.files:
            self._leases.drop(ino)
        for parent, name in recall.names:
            led_to = self._tree.find(parent, name)
            if led_to not in recall.files:  # a name that is no longer cached may have been a directory's
                attr = None if led_to is None else self._tree.attr(led_to)
                leads_to_directory |= attr is None or attr.is_dir
            self._tree.name_changed(parent, name)
            self._tree.forget_listing(parent)
        if recall.number:
            files = [None] if leads_to_directory else recall.files
            self._tasks.spawn(self._release_leases(recall.number, files), "release leases")

    async def _release_leases(self, number: int, files: Collection[InodeId | None]) -> None:
        """Acknowledge a recall after reporting which of the files are open, so that they survive a removal."""
        await self._files.unreported.report(files)
        try:
            await self._session.call(wire.GaveBack(number))
        except DfsError as error:  # the namenode waits only until the lease expires
            log.info(event("cannot acknowledge a recall", reason=error))
