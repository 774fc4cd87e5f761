"""Syncs that serve many writers at a time: of a file system, and of a directory. None is tried again (disk.py)."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from dfslib.runtime.disk import NO_DESCRIPTORS, Disk
from dfslib.runtime.executor import Executor


class FilesystemSync:
    """Makes all that was written to a file system durable: syncfs(2), whose errors are told since Linux 5.8.

    They are told to each open file description once, so one is kept: what fails between two calls is told by the
    second one. Not for several threads at once.
    """

    def __init__(self, folder: Path, disk: Disk) -> None:
        """`folder` is on it, and this may make files there. Raises OSError."""
        self._disk = disk
        self._probe = folder / "sync-probe"
        self._fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.is_effective = disk.can_sync_filesystem(self._fd)
        """False if `sync` may succeed without making anything durable."""

    def sync(self) -> None:
        """Raises OSError where not all that was written before is surely on disk."""
        try:
            self._disk.sync_filesystem(self._fd)
        except OSError as error:  # it names no file
            raise OSError(error.errno, error.strerror, str(self._probe.parent)) from error
        # ext4 answers 0 although nothing was written once its journal has failed. A change of names tells.
        self._probe.unlink(missing_ok=True)
        os.close(os.open(self._probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
        self._probe.unlink()

    def close(self) -> None:
        """Does nothing the second time."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class DirectorySync:
    """Makes names in a directory durable, those of several writers together. For any thread.

    A failure is one of all names that were given before it: who comes later with one of these is not told that it
    is durable because the next fsync finds nothing left to write.
    """

    def __init__(self, path: Path, disk: Disk, executor: Executor) -> None:
        self._path = path
        self._disk = disk
        self._turn = executor.lock()
        self._counting = executor.lock()
        self._changes = 0
        self._synced = 0
        """Changes behind `_failed`, up to this one, are durable."""
        self._failed = 0
        """Those up to this one are not known to be, whatever sync succeeds later."""

    def changed(self) -> int:
        """A name has been given or taken away; the number by which `sync` knows it."""
        with self._counting:
            self._changes += 1
            return self._changes

    def sync(self, change: int) -> None:
        """Raises OSError where the change is not surely on disk; it has to be made anew then."""
        with self._turn:
            if change <= self._failed:
                raise OSError(errno.EIO, "a sync of the directory has failed", str(self._path))
            if change <= self._synced:
                return
            before = self._changes
            try:
                self._disk.sync_directory(self._path)
            except OSError as error:
                if error.errno not in NO_DESCRIPTORS:
                    with self._counting:
                        self._failed = self._changes
                raise
            self._synced = before
