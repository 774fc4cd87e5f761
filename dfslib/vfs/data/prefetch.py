"""Who reads the files of a directory one after the other has those told together that come next.

So a cold small file costs a part of one question, and the bytes of those behind it are on their way meanwhile.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Final

from dfslib.errors import DfsError
from dfslib.model import Attr, InodeId
from dfslib.runtime.logs import event
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache.dentries import Names
from dfslib.vfs.cache.invalidations import Invalidations
from dfslib.vfs.cache.layout import KnownExtents
from dfslib.vfs.cache.read_leases import Leaves
from dfslib.vfs.data.reader import Reader
from dfslib.wire.session import Content, Entries

log = logging.getLogger("dfs.ahead")

_IN_A_ROW: Final = 2
"""Files that are asked for one by one before more are told."""
_FIRST: Final = 16
_MOST: Final = 256
_DIRECTORIES: Final = 64

_BYTES_MOST: Final = 128 << 10
"""Of a file that is going to be read as a whole."""

Fetch = Callable[[InodeId, bytes, int], Awaitable[Entries]]
"""(directory, behind this name, how many) -> what is told of them, with their files"""


class _Run:
    """`last`: opened last. `asked`: how many were not known. `known_to`: up to which name all was told; the next ones
    are asked for from `next_at` on."""

    def __init__(self) -> None:
        self.last = b""
        self.asked = 0
        self.known_to = b""
        self.next_at: bytes | None = None
        self.limit = _FIRST
        self.is_asking = False


class Ahead:
    def __init__(
        self, tasks: Tasks, names: Names, invalidations: Invalidations, leaves: Leaves, reader: Reader, fetch: Fetch
    ) -> None:
        self._tasks = tasks
        self._names = names
        self._invalidations = invalidations
        self._leaves = leaves
        self._reader = reader
        self._fetch = fetch
        self._runs: OrderedDict[InodeId, _Run] = OrderedDict()
        """By directory, the one used last at the end."""

    def opened(self, ino: InodeId, *, was_known: bool) -> None:
        """A file is opened to be read."""
        names = self._names.of(ino)
        if len(names) != 1:
            return
        directory, name = names[0]
        run = self._runs.get(directory)
        if run is None or name <= run.last:
            run = self._runs[directory] = _Run()
            if len(self._runs) > _DIRECTORIES:
                self._runs.popitem(last=False)
        self._runs.move_to_end(directory)
        run.last = name
        run.asked += not was_known
        if run.is_asking:
            return
        if was_known:
            is_due = run.next_at is not None and name >= run.next_at
        else:  # one that was told and is not known has been changed
            is_due = run.asked >= _IN_A_ROW and name > run.known_to
        if is_due:
            run.is_asking = True
            self._tasks.spawn(self._ask(directory, run), "read ahead")

    async def _ask(self, directory: InodeId, run: _Run) -> None:
        mark = self._invalidations.now()
        try:
            answer = await self._fetch(directory, max(run.last, run.known_to), run.limit)
        except DfsError as error:
            log.debug(event("nothing told ahead", directory=directory, reason=error))
            answer = Entries([], more=False)
        run.is_asking = False
        run.limit = min(_MOST, run.limit * 4)
        names = [entry.name for entry in answer.entries]
        run.known_to = names[-1] if names else run.known_to
        run.next_at = names[len(names) // 2] if answer.more and names else None
        for entry in answer.entries:
            if (content := answer.files.get(entry.attr.ino)) is not None:
                self._expect(entry.attr, content, mark)

    def _expect(self, attr: Attr, content: Content, mark: int) -> None:
        if self._invalidations.may_rely(mark) and not self._invalidations.has_changed(attr.ino, mark):
            self._leaves.learn(attr, content)
        if attr.size <= _BYTES_MOST:
            layout = KnownExtents(attr.size, attr.version, content.extents, content.holders, content.deferred)
            self._reader.expect(layout)
