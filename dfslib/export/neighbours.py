"""Who reads several files of a directory from the disk is likely to read the others: the disk fetches them ahead.

Nothing is kept here but by the kernel, so each file is still read as it is when somebody opens it.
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

_IN_A_ROW: Final = 8
"""Fewer are somebody who picks a few."""
_FILES_MAX: Final = 1000
_BYTES_MAX: Final = 8 << 20
"""A wrong guess costs no more than these."""
_AGAIN_S: Final = 1.0
"""After a pause this long, a row begins anew."""


class Neighbours:
    """Used on the event loop alone. It takes one thread at most."""

    def __init__(self, pool: ThreadPoolExecutor, monotonic_s: Callable[[], float]) -> None:
        self._pool = pool
        self._monotonic_s = monotonic_s
        self._directory: tuple[Folder, bytes] | None = None
        self._count = 0
        self._last_s = 0.0
        self._fetching: Future[None] | None = None

    def missed(self, folder: Folder, path: bytes) -> None:
        """A file is opened that is not in memory."""
        directory, now_s = (folder, path.rpartition(b"/")[0]), self._monotonic_s()
        goes_on = directory == self._directory and now_s < self._last_s + _AGAIN_S
        self._directory, self._count, self._last_s = directory, self._count + 1 if goes_on else 1, now_s
        if self._count == _IN_A_ROW and folder.is_local and (self._fetching is None or self._fetching.done()):
            self._fetching = self._pool.submit(_fetch_all, *directory)


def _fetch_all(folder: Folder, path: bytes) -> None:
    """Errors are for those who open the files."""
    left = _BYTES_MAX
    with suppress(DfsError), folder.listed(path) as directory, os.scandir(directory) as entries:
        for entry in sorted(islice(entries, _FILES_MAX), key=os.DirEntry.inode):  # as they lie on the disk
            with suppress(OSError):
                left -= _fetch(directory, os.fsencode(entry.name))
            if left <= 0:
                return


def _fetch(directory: int, name: bytes) -> int:
    """How many bytes are on their way. Only a regular file is opened: to open a device does something."""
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
