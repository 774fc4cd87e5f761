"""Prefetches the next files of a directory when a program reads them in name order.

One request then covers many cold small files, and their content is fetched in the background.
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
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.data.reader import Reader
from dfslib.wire.session import Content, Entries

log = logging.getLogger("dfs.ahead")

_IN_A_ROW: Final = 2
"""Prefetching starts after this many files were requested one by one."""
_LIMIT_FIRST: Final = 16
_LIMIT_MAX: Final = 256
_DIRECTORIES: Final = 64

_BYTES_MAX: Final = 128 << 10
"""The content of files up to this size is prefetched too."""

Fetch = Callable[[InodeId, bytes, int], Awaitable[Entries]]
"""(directory, name to start after, limit) -> the entries, with their layouts"""


class _Run:
    """A sequence of opens in one directory.

    `last` is the name opened last, and `asked` the number of cache misses. Entries are cached up to `known_to`. Opening
    `next_at` or a later name starts the next prefetch.
    """

    def __init__(self) -> None:
        self.last = b""
        self.asked = 0
        self.known_to = b""
        self.next_at: bytes | None = None
        self.limit = _LIMIT_FIRST
        self.is_fetching = False


class Prefetcher:
    def __init__(
        self,
        tasks: Tasks,
        names: Dentries,
        reader: Reader,
        fetch: Fetch,
    ) -> None:
        self._tasks = tasks
        self._names = names
        self._reader = reader
        self._fetch = fetch
        self._runs: OrderedDict[InodeId, _Run] = OrderedDict()
        """By directory, in LRU order."""

    def opened(self, ino: InodeId, *, was_known: bool) -> None:
        """Record an open for reading, and start a prefetch if one is due."""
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
        if run.is_fetching:
            return
        if was_known:
            is_due = run.next_at is not None and name >= run.next_at
        else:  # a miss within the prefetched range means that the file has changed
            is_due = run.asked >= _IN_A_ROW and name > run.known_to
        if is_due:
            run.is_fetching = True
            self._tasks.spawn(self._prefetch(directory, run), "read ahead")

    async def _prefetch(self, directory: InodeId, run: _Run) -> None:
        try:
            answer = await self._fetch(directory, max(run.last, run.known_to), run.limit)
        except DfsError as error:
            log.debug(event("prefetch failed", directory=directory, reason=error))
            answer = Entries([], more=False)
        run.is_fetching = False
        run.limit = min(_LIMIT_MAX, run.limit * 4)
        names = [entry.name for entry in answer.entries]
        run.known_to = names[-1] if names else run.known_to
        run.next_at = names[len(names) // 2] if answer.more and names else None
        for entry in answer.entries:
            if (content := answer.files.get(entry.attr.ino)) is not None:
                self._expect(entry.attr, content)

    def _expect(self, attr: Attr, content: Content) -> None:
        if attr.size <= _BYTES_MAX:
            self._reader.expect(content.with_attr(attr))
