"""Reading one block's file: its footer once, and then any range with its checksums checked.

Finding, sharing and closing open blocks is `datanode/store/block_store`'s, and `mount/local_blocks`'s for a mount that
was given their descriptors.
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
"""Bytes read and checked at a time: what was copied is still in the core's cache for the checksum."""
_HOT_BYTES: Final = 256 << 10
"""The same, where the data is kept: it takes twice the room."""
_SCATTERED_BYTES: Final = 32 << 10
"""A read this short is of a reader who wants no more: those who read in order ask for more at a time."""
_DIRECT_BYTES: Final = 512 << 10
"""Reads this long come several at a time, and keep a disk busy without the kernel's reading ahead."""
_SECTOR_BYTES: Final = 4096
ROTTEN: Final = frozenset({errno.EIO, errno.EUCLEAN})
"""Errors of a read that say the disk lost the data, and not that the process lacks something."""

_local = threading.local()


class OpenBlock:
    """A block's file, open. Safe to read from several threads at once: nothing moves a file position.

    Every reading method raises BadBlock where the file does not hold what its checksums say, and InputOutput
    where the process cannot read for reasons of its own (out of memory).
    """

    def __init__(self, block: BlockId, file: Path | int, disk: Disk) -> None:
        """Open and read the footer; `file` may be a descriptor, which is its own once this returns. Raises
        FileNotFoundError, BadBlock or OSError."""
        self.block = block
        self._disk = disk
        try:
            self.file: Final = io.FileIO(file, "rb")
        except OSError as error:
            if error.errno in ROTTEN:
                raise BadBlock(f"the disk cannot open it: {error.strerror}") from error
            raise
        self.references = 0
        """Users at the moment; kept by the store under its lock."""
        self.cached = False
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
        """Whether the file still has a name and its length: what can be told without reading it. Does not wait
        for the disk."""
        status = os.fstat(self.file.fileno())
        return status.st_nlink > 0 and status.st_size == self._file_bytes

    def inode(self) -> int:
        """The file's own number, to tell it from another one that took its name meanwhile."""
        return os.fstat(self.file.fileno()).st_ino

    def descriptor(self, flags: int = 0) -> int:
        """Another one of the same file: whatever is done to it changes nothing here. Raises OSError."""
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
        """The checked bytes of [start, end)."""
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
        """`use` is called with the checked bytes of [start, end), and has them no longer than it runs: so they are
        passed on while the core has them in its cache."""
        low, high = aligned_range(self.footer, start, end)
        if (view := self._read_past_cache(low, high)) is None:
            view = _thread_buffer(high - low)[: high - low]
            self._read_into(view, low)
        check_slices(self.footer, low, view)
        use(view[start - low : end - low])

    def read_if_in_memory(self, start: int, end: int) -> bytes | None:
        """As `read`, or None where the disk would have to be waited for."""
        if end - start > CHECK_BYTES - 2 * self.footer.slice_bytes:
            return None
        view = self.look_in_memory(start, end, _thread_buffer())
        return None if view is None else bytes(view)

    def look_in_memory(self, start: int, end: int, buffer: memoryview) -> memoryview | None:
        """The checked bytes of [start, end), within `buffer`, which has room for all slices that they touch; None where
        the disk would have to be waited for (preadv2(2), RWF_NOWAIT)."""
        low, high = aligned_range(self.footer, start, end)
        self._advise(high - low)
        for position in range(low, high, _HOT_BYTES):
            view = buffer[position - low : min(position + _HOT_BYTES, high) - low]
            try:
                if self._disk.read_in_memory(self.file.fileno(), view, position) != len(view):
                    return None
            except OSError:  # not in memory, or a file system that cannot tell: `read` finds out what is wrong
                return None
            check_slices(self.footer, position, view)
        return buffer[start - low : end - low]

    def will_need(self, start: int, end: int) -> None:
        """Have the disk read these bytes meanwhile: several such reads go on at a time."""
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
                    raise BadBlock(f"the file ends at {position + done}")
                done += count
        except OSError as error:
            raise self._meaning(error, position + done) from error

    def _read_past_cache(self, start: int, end: int) -> memoryview | None:
        """A long range that is not in memory, with O_DIRECT: the kernel keeps it as pages of the mount's file, and need
        not find pages for the block's, too. None where it is to be read as any other."""
        if not _DIRECT_BYTES <= end - start <= HUGE_PAGE_BYTES or self._is_in_memory(start):
            return None
        if not hasattr(_local, "page"):
            _local.page = huge_page()
        page = memoryview(_local.page)
        try:
            with io.FileIO(self.descriptor(os.O_DIRECT)) as direct:
                count = os.preadv(direct.fileno(), [page[: end - start + -end % _SECTOR_BYTES]], start)
        except OSError:  # the volume does not take it, or the other way finds out what is wrong
            return None
        return page[: end - start] if count >= end - start else None

    def _is_in_memory(self, position: int) -> bool:
        """The kernel fetches the page that is asked for: so what is read a second time gets into its memory."""
        self._advise(1)
        try:
            return self._disk.read_in_memory(self.file.fileno(), bytearray(1), position) == 1
        except OSError as error:
            return error.errno != errno.EAGAIN

    def _read_new(self, start: int, end: int) -> bytes:
        """Into memory of its own, which nobody has to fill with zeros first."""
        self._advise(end - start)
        try:
            data = os.pread(self.file.fileno(), end - start, start)
        except OSError as error:
            raise self._meaning(error, start) from error
        if len(data) != end - start:
            raise BadBlock(f"the file ends at {start + len(data)}")
        return data

    def _meaning(self, error: OSError, position: int) -> BadBlock | InputOutput:
        if error.errno in ROTTEN:
            return BadBlock(f"the disk cannot read it at {position}: {error.strerror}")
        return InputOutput(f"block {format_block(self.block)} cannot be read: {error}")

    def _advise(self, count: int) -> None:
        """Have the kernel read ahead for long reads only; it does for short ones, too, where it knows what is near."""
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
    """At least so much scratch memory of this thread: what is checked need not be kept."""
    view: memoryview | None = getattr(_local, "buffer", None)
    if view is None or len(view) < size:
        view = _local.buffer = memoryview(bytearray(size))
    return view
