"""Sequential writes to a new file, bypassing the page cache for large ones.

Large blocks are written with O_DIRECT from one aligned buffer. This avoids page allocation and a copy in the kernel,
two thirds of a datanode's CPU time in a large upload, and does not evict cached data. Small blocks go through the page
cache because they are likely to be read soon.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import mmap
import os
from collections.abc import Callable, Sequence
from typing import Final

from dfslib.runtime.huge_pages import HUGE_PAGE_BYTES, huge_page

Bytes = bytes | bytearray | memoryview

_DIRECT_FROM_BYTES: Final = 4 << 20
_WRITEBACK_BYTES: Final = 8 << 20
"""Writeback is started at this interval, so that the final fsync has little left to write."""
_SYNC_FILE_RANGE_WRITE: Final = 2
_IOV_MAX: Final = 512
"""Buffers per writev call; the kernel's limit is 1,024."""


class Appender:
    """Appends data to a new file. Not thread-safe. Methods raise OSError."""

    def __init__(self, fd: int, announced_bytes: int) -> None:
        """Prepare to append to the new file `fd`. `announced_bytes` is its expected total size, or 0 if unknown."""
        self._fd = fd
        self.size = 0
        """Bytes appended."""
        self._flushed = 0
        self._pending = 0
        self._buffer = _direct_buffer(fd) if announced_bytes >= _DIRECT_FROM_BYTES else None

    def append(self, pieces: Sequence[Bytes]) -> None:
        if self._buffer is None:
            self._append_cached(pieces)
            if self.size - self._flushed >= _WRITEBACK_BYTES:
                start_writeback(self._fd, self._flushed, self.size - self._flushed)
                self._flushed = self.size
            return
        for number, piece in enumerate(pieces):
            if not self._append_direct(memoryview(piece)):
                self._append_cached(pieces[number + 1 :])
                return

    def finish(self) -> None:
        """Turn off O_DIRECT and write the rest of the buffer, which is not aligned, through the page cache."""
        if self._buffer is not None:
            rest, self._buffer = self._buffer[: self._pending], None
            self.size -= self._pending
            fcntl.fcntl(self._fd, fcntl.F_SETFL, fcntl.fcntl(self._fd, fcntl.F_GETFL) & ~os.O_DIRECT)
            self._append_cached([rest])

    def _append_direct(self, view: memoryview) -> bool:
        """Append with direct I/O. If the file system rejects that, use the page cache instead and return False."""
        while len(view) and self._buffer is not None:
            part = view[: HUGE_PAGE_BYTES - self._pending]
            self._buffer[self._pending : self._pending + len(part)] = part
            self._pending += len(part)
            self.size += len(part)
            view = view[len(part) :]
            if self._pending == HUGE_PAGE_BYTES:
                self._write_buffer()
        if len(view):
            self._append_cached([view])
        return self._buffer is not None

    def _write_buffer(self) -> None:
        assert self._buffer is not None
        try:
            written = os.write(self._fd, self._buffer)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            self.finish()
            return
        if written != HUGE_PAGE_BYTES:  # a direct write is short only when the disk is full
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._pending = 0

    def _append_cached(self, pieces: Sequence[Bytes]) -> None:
        views = [memoryview(piece) for piece in pieces if len(piece)]
        while views:
            count = os.writev(self._fd, views[:_IOV_MAX])
            self.size += count
            while views and count >= len(views[0]):
                count -= len(views.pop(0))
            if count:
                views[0] = views[0][count:]


def _direct_buffer(fd: int) -> mmap.mmap | None:
    """Switch the file to O_DIRECT and return a page-aligned buffer, or None if that is not supported."""
    try:
        fcntl.fcntl(fd, fcntl.F_SETFL, fcntl.fcntl(fd, fcntl.F_GETFL) | os.O_DIRECT)
    except OSError:
        return None
    return huge_page()


def _find_sync_file_range() -> Callable[[int, int, int, int], int] | None:
    try:
        function = ctypes.CDLL(None).sync_file_range
    except (AttributeError, OSError):  # not Linux
        return None
    function.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    return function


_sync_file_range: Final = _find_sync_file_range()


def start_writeback(fd: int, offset: int, length: int) -> None:
    """Start writeback with sync_file_range(2), if available. A `length` of 0 means to the end of the file.

    This is only a hint. Errors are ignored because the later fsync reports them.
    """
    if _sync_file_range is not None:
        _sync_file_range(fd, offset, length, _SYNC_FILE_RANGE_WRITE)
