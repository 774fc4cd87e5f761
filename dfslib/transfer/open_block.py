"""Read verified ranges from an open block file.

Open blocks are looked up, shared and closed by the datanode's block store, or by a mount that received their
descriptors.
"""

from __future__ import annotations

import errno
import io
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput
from dfslib.model import BlockId, format_block
from dfslib.runtime.disk import Disk
from dfslib.runtime.huge_pages import HUGE_PAGE_BYTES, huge_page
from dfslib.transfer.block_file import (
    BadBlock,
    Footer,
    aligned_range,
    check_slices,
    decode_footer,
    likely_ending,
)

CHECK_BYTES: Final = 512 << 10
"""Bytes read and verified at a time: few enough to still be in the CPU cache for the checksum."""
_HOT_BYTES: Final = 256 << 10
"""Half of CHECK_BYTES, for reads whose data is kept, which need twice the cache space."""
_SCATTERED_BYTES: Final = 32 << 10
"""Reads up to this size count as random access and get no read-ahead. Sequential readers request more."""
_DIRECT_BYTES: Final = 512 << 10
"""Reads of this size or more may use O_DIRECT. They arrive several at a time, so they need no read-ahead."""
_SECTOR_BYTES: Final = 4096
MEDIA_ERRNOS: Final = frozenset({errno.EIO, errno.EUCLEAN})
"""Errnos that mean the disk lost the data, as opposed to the process lacking a resource."""

_local = threading.local()


class OpenBlock:
    """An open block file. Reads are thread-safe, because none uses the file position.

    Read methods raise BadBlock if the data is corrupt, and InputOutput for failures of the process, such as a lack of
    memory.
    """

    def __init__(self, block: BlockId, file: Path | int, disk: Disk) -> None:
        """Open a block file and read its footer. If `file` is a descriptor, this object takes ownership of it.

        Raises FileNotFoundError, BadBlock or OSError.
        """
        self.block = block
        self._disk = disk
        try:
            self.file: Final = io.FileIO(file, "rb")
        except OSError as error:
            if error.errno in MEDIA_ERRNOS:
                raise BadBlock(f"a disk error prevents opening the block file: {error.strerror}") from error
            raise
        self.references = 0
        """The number of current users. The store maintains it under its lock."""
        self.cached = False
        self.can_poll = False
        """Whether `look_in_memory` has last failed only because the data was not cached."""
        self._reads_ahead = True
        try:
            self.footer: Final = self._read_footer()
        except BaseException as error:
            if isinstance(error, BadBlock):
                error.inode = self.inode()
            self.file.close()
            raise

    @property
    def size(self) -> int:
        return self.footer.size

    def is_whole(self) -> bool:
        """Return whether the file is still linked and has its original size. Does not wait for the disk."""
        status = os.fstat(self.file.fileno())
        return status.st_nlink > 0 and status.st_size == self._file_bytes

    def inode(self) -> int:
        """Return the file's inode number, to distinguish it from a file that has replaced it."""
        return os.fstat(self.file.fileno()).st_ino

    def descriptor(self, flags: int = 0) -> int:
        """Reopen the file and return a new descriptor with its own position and flags. Raises OSError."""
        return os.open(f"/proc/self/fd/{self.file.fileno()}", os.O_RDONLY | os.O_CLOEXEC | flags)

    def check(self, start: int, end: int) -> None:
        """Read and check all slices that [start, end) touches, so that they may be sent with sendfile."""
        low, high = aligned_range(self.footer, start, end)
        buffer = _thread_buffer()
        for position in range(low, high, CHECK_BYTES):
            view = buffer[: min(CHECK_BYTES, high - position)]
            self._read_into(view, position)
            check_slices(self.footer, position, view)

    def read(self, start: int, end: int) -> bytes:
        """Read and verify bytes [start, end)."""
        low, high = aligned_range(self.footer, start, end)
        buffer = _thread_buffer()
        if high - low <= CHECK_BYTES:
            view = buffer[: high - low]
            self._read_into(view, low)
            check_slices(self.footer, low, view)
            return bytes(view[start - low : end - low])
        data = self._read_new(low, high)
        for position in range(0, len(data), CHECK_BYTES):
            check_slices(self.footer, low + position, memoryview(data)[position : position + CHECK_BYTES])
        return data if len(data) == end - start else data[start - low : end - low]

    def lend(self, start: int, end: int, use: Callable[[memoryview], None]) -> None:
        """Call `use` with the verified bytes [start, end), while they are still in the CPU cache.

        The view is valid only during the call.
        """
        low, high = aligned_range(self.footer, start, end)
        if (view := self._read_past_cache(low, high)) is None:
            view = _thread_buffer(high - low)[: high - low]
            self._read_into(view, low)
        check_slices(self.footer, low, view)
        use(view[start - low : end - low])

    def read_if_in_memory(self, start: int, end: int) -> bytes | None:
        """Read and verify bytes [start, end) from the page cache. Return None instead of waiting for the disk."""
        if end - start > CHECK_BYTES - 2 * self.footer.slice_bytes:
            return None
        view = self.look_in_memory(start, end, _thread_buffer())
        return None if view is None else bytes(view)

    def look_in_memory(self, start: int, end: int, buffer: memoryview) -> memoryview | None:
        """Read and verify bytes [start, end) from the page cache (RWF_NOWAIT), or return None if they are not cached.

        The result is a view into `buffer`, which must be large enough for all slices that the range touches.
        """
        low, high = aligned_range(self.footer, start, end)
        self._advise(high - low)
        for position in range(low, high, _HOT_BYTES):
            view = buffer[position - low : min(position + _HOT_BYTES, high) - low]
            try:
                if self._disk.read_in_memory(self.file.fileno(), view, position) != len(view):
                    return None
            except OSError as error:  # `read` reports real errors
                self.can_poll = error.errno == errno.EAGAIN
                return None
            check_slices(self.footer, position, view)
        return buffer[start - low : end - low]

    def will_need(self, start: int, end: int) -> None:
        """Ask the kernel to prefetch bytes [start, end), so that several disk reads can run concurrently."""
        low, high = aligned_range(self.footer, start, end)
        if low < high:
            self._advise(high - low)
            os.posix_fadvise(self.file.fileno(), low, high - low, os.POSIX_FADV_WILLNEED)

    def close(self) -> None:
        self.file.close()

    def _read_into(self, view: memoryview, position: int) -> None:
        done = 0
        self._advise(len(view))
        try:
            while done < len(view):
                count = os.preadv(self.file.fileno(), [view[done:] if done else view], position + done)
                if not count:
                    raise BadBlock(f"the file is truncated at byte {position + done}")
                done += count
        except OSError as error:
            raise self._read_error(error, position + done) from error

    def _read_past_cache(self, start: int, end: int) -> memoryview | None:
        """Read a long uncached range with O_DIRECT, or return None if a normal read should be used.

        The kernel caches the data as pages of the mounted file, so caching the block file too would waste memory.
        """
        if not _DIRECT_BYTES <= end - start <= HUGE_PAGE_BYTES or self._is_in_memory(start):
            return None
        if not hasattr(_local, "page"):
            _local.page = huge_page()
        page = memoryview(_local.page)
        try:
            with io.FileIO(self.descriptor(os.O_DIRECT)) as direct:
                count = os.preadv(direct.fileno(), [page[: end - start + -end % _SECTOR_BYTES]], start)
        except OSError:  # O_DIRECT is unsupported, or the normal read will report the error
            return None
        return page[: end - start] if count >= end - start else None

    def _is_in_memory(self, position: int) -> bool:
        """Return whether the page at `position` is cached. This also prefetches it, so a second read uses the cache."""
        self._advise(1)
        try:
            return self._disk.read_in_memory(self.file.fileno(), bytearray(1), position) == 1
        except OSError as error:
            return error.errno != errno.EAGAIN

    def _read_new(self, start: int, end: int) -> bytes:
        """Read into a new bytes object, which avoids zero-filling a buffer first."""
        self._advise(end - start)
        try:
            data = os.pread(self.file.fileno(), end - start, start)
        except OSError as error:
            raise self._read_error(error, start) from error
        if len(data) != end - start:
            raise BadBlock(f"the file is truncated at byte {start + len(data)}")
        return data

    def _read_error(self, error: OSError, position: int) -> BadBlock | InputOutput:
        if error.errno in MEDIA_ERRNOS:
            return BadBlock(f"the disk cannot read the block file at byte {position}: {error.strerror}")
        return InputOutput(f"block {format_block(self.block)} cannot be read: {error}")

    def _advise(self, count: int) -> None:
        """Enable read-ahead for long reads only. By default the kernel also reads ahead for short reads near cached
        pages.
        """
        reads_ahead = count > _SCATTERED_BYTES
        if reads_ahead is not self._reads_ahead:
            self._reads_ahead = reads_ahead
            advice = os.POSIX_FADV_NORMAL if reads_ahead else os.POSIX_FADV_RANDOM
            os.posix_fadvise(self.file.fileno(), 0, 0, advice)

    def _read_footer(self) -> Footer:
        size = self._file_bytes = os.fstat(self.file.fileno()).st_size
        wanted = likely_ending(size)
        while True:
            ending = bytearray(wanted)
            self._read_into(memoryview(ending), size - wanted)
            found = decode_footer(self.block, bytes(ending), size)
            if isinstance(found, Footer):
                return found
            wanted = found


def _thread_buffer(size: int = CHECK_BYTES) -> memoryview:
    """Return this thread's scratch buffer, with at least `size` bytes."""
    view: memoryview | None = getattr(_local, "buffer", None)
    if view is None or len(view) < size:
        view = _local.buffer = memoryview(bytearray(size))
    return view
