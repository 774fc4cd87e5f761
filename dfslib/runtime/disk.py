"""The port to a host's disks: what makes files durable, how much room there is, and what is in memory.

Files are opened, read and written as the system has it. A sync that fails is not to be tried again: the kernel tells an
error once and takes what could not be written for written from then on, so that the next sync may succeed for nothing.
What it was to make durable has to be written anew.
"""

from __future__ import annotations

import contextlib
import errno
import os
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, Final

NO_DESCRIPTORS: Final = frozenset({errno.EMFILE, errno.ENFILE})
"""Errors of open(2) that say nothing of the disk."""
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)
"""What is written to a full disk, or by who has used up a quota, fails with one of these."""


class Disk(ABC):
    """For any thread. Each method raises OSError, unless it says otherwise."""

    @abstractmethod
    def sync_file(self, fd: int) -> None:
        """Make a file's content durable, not its name; of a directory, the names in it (fsync(2))."""

    @abstractmethod
    def sync_data(self, fd: int) -> None:
        """The same, without times: where the file does not grow, its file system has nothing else to write."""

    @abstractmethod
    def sync_filesystem(self, fd: int) -> None:
        """Make all durable that was written to the file system of this file (syncfs(2))."""

    @abstractmethod
    def sync_store(self, env: Any) -> None:
        """Make all commits of an LMDB environment durable. Raises lmdb.Error."""

    @abstractmethod
    def space(self, file: Path | str | int) -> os.statvfs_result:
        """Of the file system that has this path, or descriptor. Does not wait for the disk."""

    @abstractmethod
    def time_ns(self) -> int:
        """The time that a file gets which is changed now. It moves every 1 to 10 ms. Raises nothing."""

    @abstractmethod
    def read_in_memory(self, fd: int, buffer: bytearray | memoryview, position: int) -> int:
        """Fill the buffer as far as that needs no wait for the disk; with how many bytes. Raises BlockingIOError where
        the first one is not in memory, and the disk fetches it then (preadv2(2), RWF_NOWAIT)."""

    def can_sync_filesystem(self, fd: int) -> bool:
        """Return whether `sync_filesystem` makes writes durable on the file system of this file."""
        return True

    def pin(self, fd: int, name: Path) -> Path:
        """Return a path that leads to the open directory `fd` even if its disk is unmounted from `name`."""
        return name

    def sync_directory(self, path: Path | str) -> None:
        """Make the names in a directory durable: the sync of a file does not."""
        if os.name != "posix":  # Windows opens no directory; the command writes backups and keys there
            return
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            self.sync_file(fd)
        except OSError as error:
            error.filename = os.fspath(path)  # a server that cannot start tells which of its disks that is
            raise
        finally:
            os.close(fd)

    def replace_file(self, path: Path, data: bytes, *, private: bool = False) -> None:
        """Make a small file hold this, durably, and the old or the new content at any moment. `private`: nobody but its
        owner can read it."""
        temporary = path.with_name(f"{path.name}.new")
        try:
            with temporary.open("wb") as file:
                if private:
                    temporary.chmod(0o600)
                file.write(data)
                file.flush()
                # Before the rename: else the name could point to an empty file after a power cut.
                self.sync_file(file.fileno())
        except OSError as error:  # of a write it names no file
            with contextlib.suppress(OSError):
                temporary.unlink()  # it may have the last room there is
            raise OSError(error.errno, error.strerror, str(path)) from error
        # After the sync, for another reason, too: it fails where the file system has given up since (`FilesystemSync`).
        temporary.replace(path)
        self.sync_directory(path.parent)


def write_at(fd: int, data: bytes, offset: int) -> None:
    """Write all of `data`, of which pwrite(2) may take a part. Raises OSError; a beginning may be written then."""
    while data:
        count = os.pwrite(fd, data, offset)
        data, offset = data[count:], offset + count
