"""File system and directory syncs that many writers share. A failed sync is never retried (see disk.py)."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from dfslib.runtime.disk import NO_DESCRIPTORS, Disk
from dfslib.runtime.executor import Executor


class FilesystemSync:
    """Makes all writes to a file system durable with syncfs(2).

    An error is reported once to each open file description. So one descriptor stays open, and a failure between two
    calls is reported by the second. Not thread-safe.
    """

    def __init__(self, folder: Path, disk: Disk) -> None:
        """Prepare to sync the file system of `folder`, in which a probe file is created. Raises OSError."""
        self._disk = disk
        self._probe = folder / "sync-probe"
        self._fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self.is_effective = disk.can_sync_filesystem(self._fd)
        """False if `sync` may succeed without making anything durable."""
        self.reports_errors = disk.reports_filesystem_errors(self._fd)
        """False if `sync` may succeed although a write was lost."""
        self.is_required = not disk.syncs_allocation(self._fd)
        """True if syncing a new file and its directory may leave the file's allocation unwritten."""

    def sync(self) -> None:
        """Make all earlier writes durable. Raises OSError if any may not be on disk, provided `reports_errors`."""
        try:
            self._disk.sync_filesystem(self._fd)
        except OSError as error:  # the error has no file name
            raise OSError(error.errno, error.strerror, str(self._probe.parent)) from error
        # After its journal has failed, ext4 reports success without writing. Creating a file reveals that.
        self._probe.unlink(missing_ok=True)
        os.close(os.open(self._probe, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))
        self._probe.unlink()

    def close(self) -> None:
        """Close the descriptor. Further calls do nothing."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class DirectorySync:
    """Makes changes to a directory's entries durable, with one fsync for several writers. Thread-safe.

    A failure applies to all changes made before it. A later fsync would succeed with nothing left to write, so it must
    not confirm them.
    """

    def __init__(self, path: Path, disk: Disk, executor: Executor) -> None:
        self._path = path
        self._disk = disk
        self._sync_lock = executor.lock()
        self._counter_lock = executor.lock()
        self._changes = 0
        self._synced = 0
        """Changes after `_failed`, up to this number, are durable."""
        self._failed = 0
        """Changes up to this number may not be durable, even if a later sync succeeds."""

    def changed(self) -> int:
        """Record that an entry was added or removed, and return the change's number for `sync`."""
        with self._counter_lock:
            self._changes += 1
            return self._changes

    def sync(self, change: int) -> None:
        """Make the change with this number durable. After an OSError, the caller must redo the change."""
        with self._sync_lock:
            if change <= self._failed:
                raise OSError(errno.EIO, "a sync of the directory has failed", str(self._path))
            if change <= self._synced:
                return
            before = self._changes
            try:
                self._disk.sync_directory(self._path)
            except OSError as error:
                if error.errno not in NO_DESCRIPTORS:
                    with self._counter_lock:
                        self._failed = self._changes
                raise
            self._synced = before
