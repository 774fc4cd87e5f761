"""Collects the access times of files read here, which the kernel does not report, and sends them in batches."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from dfslib.errors import DfsError
from dfslib.model import Attr, InodeId
from dfslib.peer.session.client import SessionClient
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.leases import LeaseTable
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")

_RELATIME_NS: Final = 24 * 3600 * 10**9
_NO_ATIME: Final = getattr(os, "O_NOATIME", 0)
"""Only Linux has this flag."""
_BATCH_MAX: Final = 512
"""A larger batch would delay the namenode's other clients."""


class AccessTimes:
    """`files` holds the open files. `is_unsure` is called for a file whose attributes must be requested again."""

    def __init__(
        self, session: SessionClient, clock: Clock, files: Mapping[InodeId, File], leases: LeaseTable,
        is_unsure: Callable[[InodeId], None],
    ) -> None:  # fmt: skip
        self._session = session
        self._clock = clock
        self._files = files
        self._leases = leases
        self._cache = leases.cache
        self._is_unsure = is_unsure
        self._times: dict[InodeId, int] = {}
        """The access times that have not been sent yet."""
        self._sending = asyncio.Lock()
        self.are_noted = True
        """False for a `noatime` mount."""

    def are_noted_for(self, flags: int) -> bool:
        """Return whether reads through a handle with these open flags update the access time."""
        return self.are_noted and not flags & _NO_ATIME

    def note(self, handle: OpenFile) -> None:
        """Record a read. As with `relatime`, the time is updated once a day, or once after each change."""
        if handle.read_from or not handle.notes_access:
            return
        handle.read_from = True
        file = handle.file
        attr, now_ns = file.attr, self._clock.wall_ns()
        if attr.atime_ns > max(attr.mtime_ns, attr.ctime_ns) and now_ns - attr.atime_ns < _RELATIME_NS:
            return
        file.attr = replace(attr, atime_ns=now_ns)
        self._times[file.ino] = now_ns

    async def before_setting(self, ino: InodeId) -> None:
        """Discard the pending access time because a program is about to set one.

        If it is being sent, wait for that, since it could otherwise overwrite the new value.
        """
        if ino in self._times:
            async with self._sending:
                if ino in self._times:  # unless it was sent meanwhile
                    del self._times[ino]
        if (file := self._files.get(ino)) is not None:
            for handle in file.handles:
                handle.read_from = False

    def present(self, attr: Attr) -> Attr:
        """Return the attributes with the pending access time applied."""
        if (atime_ns := self._times.get(attr.ino)) is None:
            return attr
        return replace(attr, atime_ns=max(attr.atime_ns, atime_ns))

    async def flush(self) -> None:
        waiting = list(self._times)
        for first in range(0, len(waiting), _BATCH_MAX):
            async with self._sending:
                some = waiting[first : first + _BATCH_MAX]
                if times := [(ino, self._times[ino]) for ino in some if ino in self._times]:
                    await self._send(times)

    async def _send(self, times: list[tuple[InodeId, int]]) -> None:
        epoch = self._leases.epoch
        is_sent = True
        try:
            await self._session.call(wire.NoteAccess(times))
        except DfsError as error:
            log.info(event("access times not noted", files=len(times), reason=error))
            is_sent = False
        for ino, atime_ns in times:
            if is_sent and not self._leases.has_changed(ino, epoch):
                self._cache.accessed(ino, atime_ns)
                if (file := self._files.get(ino)) is not None:
                    file.attr = replace(file.attr, atime_ns=atime_ns)
            else:  # another mount may have sent an earlier time afterwards
                self._cache.changed(ino)
                self._is_unsure(ino)
            self._leases.outdate_answers(ino)
            if self._times.get(ino) == atime_ns:  # until now the namenode's replies had the old time
                del self._times[ino]
