"""When files were last read by programs here. The kernel tells nobody, and the namenode hears of many at a time."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Mapping
from typing import Final

from msgspec.structs import replace

from dfslib.errors import DfsError
from dfslib.model import Attr, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.logs import event
from dfslib.vfs.cache.file import File, OpenFile
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.session.client import SessionClient
from dfslib.wire import session as wire

log = logging.getLogger("dfs.open_files")

_RELATIME_NS: Final = 24 * 3600 * 10**9
_NO_ATIME: Final = getattr(os, "O_NOATIME", 0)
"""Linux alone has it."""
_AT_ONCE: Final = 512
"""With more the namenode would keep others waiting."""


class Accesses:
    """`files`: those that are open. `is_unsure` is told of a file whose attributes are to be asked for."""

    def __init__(
        self, session: SessionClient, clock: Clock, files: Mapping[InodeId, File], invalidations: Invalidations,
        tree: KnownTree, is_unsure: Callable[[InodeId], None],
    ) -> None:  # fmt: skip
        self._session = session
        self._clock = clock
        self._files = files
        self._invalidations = invalidations
        self._tree = tree
        self._is_unsure = is_unsure
        self._times: dict[InodeId, int] = {}
        """Of which the namenode has not heard."""
        self._telling = asyncio.Lock()
        self.are_noted = True
        """False: as mount(8) has noatime."""

    def are_noted_for(self, flags: int) -> bool:
        """Of a file that is opened with these."""
        return self.are_noted and not flags & _NO_ATIME

    def note(self, handle: OpenFile) -> None:
        """It is read. As mount(8) has relatime: once a day, or once after each change."""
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
        """The time of access is going to be set: what was read before does not count any more. Waits where that is
        being told, since it would come behind what is set."""
        if ino in self._times:
            async with self._telling:
                if ino in self._times:  # else it has been told meanwhile
                    del self._times[ino]
        if (file := self._files.get(ino)) is not None:
            for handle in file.handles:
                handle.read_from = False

    def present(self, attr: Attr) -> Attr:
        """The namenode's attributes with what it has not heard of."""
        if (atime_ns := self._times.get(attr.ino)) is None:
            return attr
        return replace(attr, atime_ns=max(attr.atime_ns, atime_ns))

    async def tell(self) -> None:
        waiting = list(self._times)
        for first in range(0, len(waiting), _AT_ONCE):
            async with self._telling:
                some = waiting[first : first + _AT_ONCE]
                if times := [(ino, self._times[ino]) for ino in some if ino in self._times]:
                    await self._tell(times)

    async def _tell(self, times: list[tuple[InodeId, int]]) -> None:
        mark = self._invalidations.now()
        is_told = True
        try:
            await self._session.call(wire.NoteAccess(times))
        except DfsError as error:
            log.info(event("access times not noted", files=len(times), reason=error))
            is_told = False
        for ino, atime_ns in times:
            if is_told and not self._invalidations.has_changed(ino, mark):
                self._tree.accessed(ino, atime_ns)
                if (file := self._files.get(ino)) is not None:
                    file.attr = replace(file.attr, atime_ns=atime_ns)
            else:  # another mount may have told an earlier time behind it
                self._tree.changed(ino)
                self._is_unsure(ino)
            self._invalidations.outdate_answers(ino)
            if self._times.get(ino) == atime_ns:  # until here the namenode's answers had the old time
                del self._times[ino]
