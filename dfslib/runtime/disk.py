"""The interface to a host's disks: syncs, free space, and reads from the page cache.

Files are opened, read and written with the ordinary system calls. Never retry a failed sync: the kernel reports the
error once and then marks the unwritten pages clean, so the next sync may succeed without writing them. The data has to
be written again.
"""

from __future__ import annotations

import contextlib
import errno
import os
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, Final

NO_DESCRIPTORS: Final = frozenset({errno.EMFILE, errno.ENFILE})
"""Errors of open(2) that do not indicate a disk problem."""
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
"""The errors of a write to a full disk or beyond a quota."""


class Disk(ABC):
    """Disk operations that tests can replace. They are thread-safe, and raise OSError unless stated otherwise."""

    @abstractmethod
    def sync_file(self, fd: int) -> None:
        """Make a file's content (not its name) or a directory's entries durable (fsync(2))."""

    @abstractmethod
    def sync_data(self, fd: int) -> None:
        """Make a file's content durable, without its times (fdatasync(2)). This is cheaper if the size is unchanged."""

    @abstractmethod
    def sync_filesystem(self, fd: int) -> None:
        """Make all writes to this file's file system durable (syncfs(2))."""

    @abstractmethod
    def sync_store(self, env: Any) -> None:
        """Make all commits of an LMDB environment durable. Raises lmdb.Error."""

    @abstractmethod
    def space(self, file: Path | str | int) -> os.statvfs_result:
        """Return the usage of the file system that holds this path or descriptor, without waiting for the disk."""

    @abstractmethod
    def time_ns(self) -> int:
        """Return the timestamp that a file changed now would get. It advances every 1 to 10 ms. Never raises."""

    @abstractmethod
    def read_in_memory(self, fd: int, buffer: bytearray | memoryview, position: int) -> int:
        """Fill the buffer as far as the page cache allows, and return the byte count (preadv2(2), RWF_NOWAIT).

        Raises BlockingIOError if the first byte is not cached. Some kernels then start reading it, but not Linux 6.1.
        """

    def can_sync_filesystem(self, fd: int) -> bool:
        """Return whether `sync_filesystem` makes writes durable on the file system of this file."""
        return True

    def reports_filesystem_errors(self, fd: int) -> bool:
        """Return whether `sync_filesystem` fails after any write to this file's file system was lost. Never raises."""
        return True

    def syncs_allocation(self, fd: int) -> bool:
        """Return whether `sync_file` is known to also make a new file's allocation durable on this file's file system.

        Without a journal, ext4 leaves its bitmaps in memory. After a power cut, the file's inode and blocks then count
        as free until e2fsck has run. Never raises.
        """
        return True

    def pin(self, fd: int, name: Path) -> Path:
        """Return a path that leads to the open directory `fd` even if its disk is unmounted from `name`."""
        return name

    def sync_directory(self, path: Path | str) -> None:
        """Make a directory's entries durable. Syncing a file does not make its name durable."""
        if os.name != "posix":  # Windows cannot open directories, and the CLI writes backups and keys there
            return
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            self.sync_file(fd)
        except OSError as error:
            error.filename = os.fspath(path)  # so that a server that cannot start can name the disk
            raise
        finally:
            os.close(fd)

    def replace_file(self, path: Path, data: bytes, *, private: bool = False) -> None:
        """Replace a small file's content atomically and durably. With `private`, only its owner can read it."""
        temporary = path.with_name(f"{path.name}.new")
        try:
            with temporary.open("wb") as file:
                if private:
                    temporary.chmod(0o600)
                file.write(data)
                file.flush()
                # Sync before the rename, or the name could refer to an empty file after a power failure.
                self.sync_file(file.fileno())
        except OSError as error:  # a write error has no file name
            with contextlib.suppress(OSError):
                temporary.unlink()  # it may occupy the last free space
            raise OSError(error.errno, error.strerror, str(path)) from error
        # The rename also verifies the sync: it fails if the file system has shut down (see `FilesystemSync`).
        temporary.replace(path)
        self.sync_directory(path.parent)


def write_at(fd: int, data: bytes, offset: int) -> None:
    """Write all of `data`, continuing after short writes. Raises OSError, possibly after writing a prefix."""
    while data:
        count = os.pwrite(fd, data, offset)
        data, offset = data[count:], offset + count
