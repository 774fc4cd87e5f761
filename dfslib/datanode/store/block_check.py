"""Verification of a whole block file, including its footer, as it is on disk and not in the page cache."""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
from pathlib import Path
from typing import Final

from dfslib.errors import InputOutput
from dfslib.model import BlockId, format_block
from dfslib.transfer.block_file import BadBlock, Footer, check_slices, decode_footer, likely_ending
from dfslib.transfer.open_block import MEDIA_ERRNOS

PIECE_BYTES: Final = 1 << 20
"""Bytes verified per step; a multiple of the checksum slice size."""
_ALIGN: Final = 4096
"""Alignment required for direct reads."""


def new_buffer() -> mmap.mmap:
    """Allocate a page-aligned buffer for direct reads. Only one check may use it at a time."""
    return mmap.mmap(-1, PIECE_BYTES + 2 * _ALIGN)


class BlockCheck:
    """Incremental verification of one block file. Direct reads leave the page cache unchanged.

    Methods raise BadBlock if the file is corrupt, and InputOutput if it cannot be read for another reason.
    """

    def __init__(self, block: BlockId, path: Path, buffer: mmap.mmap) -> None:
        """Open a block file and read its footer. Raises FileNotFoundError, BadBlock or InputOutput."""
        self.block: Final = block
        self._buffer: Final = memoryview(buffer)
        self._fd = self._open(path)
        self._position = 0
        try:
            self._file_bytes: Final = os.fstat(self._fd).st_size
            self._footer: Final = self._read_footer()
        except BaseException as error:
            if isinstance(error, BadBlock):
                error.inode = self.inode()
            self.close()
            raise

    def next(self) -> int:
        """Verify the next chunk and return its size, or 0 when the whole block is verified."""
        count = min(PIECE_BYTES, self._footer.size - self._position)
        if count:
            check_slices(self._footer, self._position, self._read(self._position, count))
            self._position += count
        return count

    def inode(self) -> int:
        """Return the inode number, which distinguishes this file from one that has replaced it."""
        return os.fstat(self._fd).st_ino

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def _open(self, path: Path) -> int:
        self._direct = True
        try:
            return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_DIRECT)
        except OSError as error:
            if error.errno in MEDIA_ERRNOS:
                raise BadBlock(f"the disk cannot open the block file: {error.strerror}") from error
            if error.errno != errno.EINVAL:
                raise
        self._direct = False  # no O_DIRECT support, as on tmpfs
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    def _read_footer(self) -> Footer:
        wanted = likely_ending(self._file_bytes)
        while True:
            if wanted > PIECE_BYTES:
                raise BadBlock("the block file's footer is larger than the maximum")
            ending = self._read(self._file_bytes - wanted, wanted)
            found = decode_footer(self.block, bytes(ending), self._file_bytes)
            if isinstance(found, Footer):
                return found
            wanted = found

    def _read(self, position: int, count: int) -> memoryview:
        """Read `count` bytes, at most PIECE_BYTES. The result is valid until the next call."""
        skip = position % _ALIGN
        end = -(-(skip + count) // _ALIGN) * _ALIGN
        done = 0
        while done < skip + count:
            got = self._pread(self._buffer[done:end], position - skip + done)
            if not got:
                raise BadBlock(f"the block file is truncated at byte {position - skip + done}")
            done += got
        if not self._direct:
            os.posix_fadvise(self._fd, position - skip, end, os.POSIX_FADV_DONTNEED)
        return self._buffer[skip : skip + count]

    def _pread(self, view: memoryview, position: int) -> int:
        while True:
            try:
                return os.preadv(self._fd, [view], position)
            except OSError as error:
                if error.errno in MEDIA_ERRNOS:
                    raise BadBlock(
                        f"the disk cannot read the block file at byte {position}: {error.strerror}"
                    ) from error
                if error.errno != errno.EINVAL or not self._direct:
                    raise InputOutput(f"block {format_block(self.block)} cannot be read: {error}") from error
                # The disk needs another alignment, or the file system rejects direct reads: use buffered reads.
                self._direct = False
                fcntl.fcntl(self._fd, fcntl.F_SETFL, fcntl.fcntl(self._fd, fcntl.F_GETFL) & ~os.O_DIRECT)
