"""Prefetch a directory's small files into the page cache once a client has read several of them from disk.

Only the kernel caches the data, so every open still sees the current file.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Final

from dfslib.errors import DfsError
from dfslib.export.folder import Folder
from dfslib.runtime.beneath import open_beneath
from dfslib.wire.exports import SHORT_MAX

_MISSES_MIN: Final = 8
"""Consecutive misses in one directory that trigger a prefetch."""
_FILES_MAX: Final = 1000
_BYTES_MAX: Final = 8 << 20
"""Together with _FILES_MAX, bounds the cost of a wrong guess."""
_RESET_AFTER_S: Final = 1.0
"""A pause this long resets the count of consecutive misses."""


class Prefetcher:
    """Detects runs of cache misses and prefetches, in at most one thread. Event loop only."""

    def __init__(self, pool: ThreadPoolExecutor, monotonic_s: Callable[[], float]) -> None:
        self._pool = pool
        self._monotonic_s = monotonic_s
        self._directory: tuple[Folder, bytes] | None = None
        self._count = 0
        self._last_s = 0.0
        self._fetching: Future[None] | None = None

    def missed(self, folder: Folder, path: bytes) -> None:
        """Record that a file being opened was not in the page cache."""
        directory, now_s = (folder, path.rpartition(b"/")[0]), self._monotonic_s()
        goes_on = directory == self._directory and now_s < self._last_s + _RESET_AFTER_S
        self._directory, self._count, self._last_s = directory, self._count + 1 if goes_on else 1, now_s
        if self._count == _MISSES_MIN and folder.is_local and (self._fetching is None or self._fetching.done()):
            self._fetching = self._pool.submit(_fetch_all, *directory)


def _fetch_all(folder: Folder, path: bytes) -> None:
    """Prefetch a directory's files. Errors are ignored; a real open reports them."""
    left = _BYTES_MAX
    with suppress(DfsError), folder.listed(path) as directory, os.scandir(directory) as entries:
        for entry in sorted(islice(entries, _FILES_MAX), key=os.DirEntry.inode):  # approximates the order on disk
            with suppress(OSError):
                left -= _fetch(directory, os.fsencode(entry.name))
            if left <= 0:
                return


def _fetch(directory: int, name: bytes) -> int:
    """Start readahead of a small regular file and return its size, or 0. Opening other types has side effects."""
    found = open_beneath(directory, name, os.O_PATH | os.O_NOFOLLOW)
    try:
        about = os.fstat(found)
        if not stat.S_ISREG(about.st_mode) or not 0 < about.st_size <= SHORT_MAX:
            return 0
        file = os.open(f"/proc/self/fd/{found}", os.O_RDONLY | os.O_NONBLOCK)
    finally:
        os.close(found)
    try:
        os.posix_fadvise(file, 0, about.st_size, os.POSIX_FADV_WILLNEED)
    finally:
        os.close(file)
    return about.st_size
