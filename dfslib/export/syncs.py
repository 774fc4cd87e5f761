"""Fsync of exported files, and the write verifier that shows a client that its unsynced writes may be lost.

Each request reopens its file, and a new descriptor misses a write error that the kernel has reported to another one or
has evicted with the inode. So one descriptor stays open from before a file's first write until its sync. Files that no
client syncs are synced here after a few seconds.

The verifier changes at each failed sync, at each reboot, and if the exporter is killed with unsynced files. See
`verifier` in wire/exports.py.
"""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from dfslib.runtime.boot import boot_id
from dfslib.runtime.disk import Disk
from dfslib.runtime.executor import Executor
from dfslib.runtime.linux_calls import filesystem_type
from dfslib.runtime.logs import event

log = logging.getLogger("dfs.export")

ROUND_S: Final = 1.0
"""The interval between calls of `sync_idle`."""
_IDLE_ROUNDS: Final = 5
"""A file is synced after this many rounds without a write."""
_OPEN_MAX: Final = 512
"""The most unsynced files of one folder. Beyond half of it they are synced early, and beyond all of it writers wait."""
_FAILED_MAX: Final = 1 << 16
"""With this many unreported failures, every sync fails."""
_LOCKS: Final = 256
"""Lock stripes, chosen by inode number; far more than there are threads."""
_REMOTE: Final = frozenset({0x6969, 0x65735546, 0xFF534D42, 0xFE534D42})
"""NFS, FUSE and SMB, by their statfs(2) magic numbers. They report write errors to the close(2) that ends each request,
and an open file would keep its directory from being removed."""

_Number = tuple[int, int]
"""A file's device and inode number."""


@dataclass
class _Unsynced:
    descriptor: int
    writers: int = 0
    """The writes in progress."""
    writes: int = 0
    """The writes that have ended."""
    idle_rounds: int = 0


class FolderSyncs:
    """Syncs the files of one exported folder, and maintains its NFS-style write verifier. Thread-safe.

    The verifier changes whenever unsynced writes may have been lost. While no file is unsynced, it is kept in the file
    `saved` for the next process. That file needs no sync, since it is void after a reboot.
    """

    def __init__(self, disk: Disk, executor: Executor, saved: Path | None = None) -> None:
        self._disk = disk
        self._saved = saved
        self._boot = boot_id()
        self._later_verifiers = count(disk.time_ns())
        """Starts at the current time, so that no value repeats one of an earlier process."""
        self.verifier = self._load() or next(self._later_verifiers)
        """Read it before a write and after a sync."""
        self._locks = [executor.lock() for _ in range(_LOCKS)]
        self._table = executor.lock()
        """Guards the fields below, and is never held during a sync."""
        self._unsynced: dict[_Number, _Unsynced] = {}
        self._failed: set[_Number] = set()
        """Files whose sync in the background failed. The next client that syncs one gets the error."""
        self._is_saved = True
        """False if the file `saved` is known not to exist."""

    @contextmanager
    def writing(self, file: int) -> Iterator[None]:
        """Return a context manager that must surround every write that is not synced at once. Raises OSError."""
        if filesystem_type(file) in _REMOTE:
            yield
            return
        number = _number_of(file)
        if number not in self._unsynced:
            self._sync_oldest(keep=_OPEN_MAX - 1)
        with self._table:
            self._discard_saved()
            unsynced = self._unsynced.pop(number, None) or _Unsynced(_reopen(file))
            self._unsynced[number] = unsynced
            unsynced.writers += 1
        try:
            yield
        finally:
            with self._table:
                unsynced.writers -= 1
                unsynced.writes += 1
                unsynced.idle_rounds = 0

    def sync(self, file: int) -> None:
        """Fsync a file. On failure, raise OSError and change the write verifier, so that clients detect lost writes."""
        number = _number_of(file)
        # Serialize per file, or this could succeed before a concurrent sync that got the error changes the verifier.
        with self._locks[number[1] % _LOCKS]:
            self._sync(number, file)
            with self._table:
                if number in self._failed or len(self._failed) >= _FAILED_MAX:
                    self._failed.discard(number)
                    raise OSError(errno.EIO, "an earlier write did not reach the disk")

    def removed(self, found: os.stat_result) -> None:
        """Close a file that has lost a name if that was its last one, so that its space is free at once."""
        self._close_if_deleted((found.st_dev, found.st_ino))

    def sync_idle(self) -> None:
        """Sync and close the files that have not been written lately. Call it every ROUND_S, from one thread."""
        with self._table:
            for unsynced in self._unsynced.values():
                unsynced.idle_rounds += 1
            rounds = {number: unsynced.idle_rounds for number, unsynced in self._unsynced.items()}
        for number, idle_rounds in rounds.items():
            self._close_if_deleted(number)
            if idle_rounds > _IDLE_ROUNDS:
                self._sync_unasked(number)
        self._sync_oldest(keep=_OPEN_MAX // 2)
        self._save()

    def close(self) -> None:
        """Sync and close all files, once the writers have stopped."""
        self._sync_oldest(keep=0)
        self._save()

    def _sync_oldest(self, keep: int) -> None:
        with self._table:
            excess = len(self._unsynced) - keep
            oldest = list(self._unsynced)[:excess] if excess > 0 else []
        for number in oldest:
            self._sync_unasked(number)

    def _sync_unasked(self, number: _Number) -> None:
        with self._locks[number[1] % _LOCKS]:
            try:
                self._sync(number, None)
            except OSError as error:
                log.error(event("sync of an exported file failed", inode=number[1], reason=error))  # noqa: TRY400
                with self._table:
                    if len(self._failed) < _FAILED_MAX:
                        self._failed.add(number)

    def _sync(self, number: _Number, fallback: int | None) -> None:
        """Sync through the descriptor that preceded the writes, or else `fallback`. Needs the file's lock."""
        with self._table:
            unsynced = self._unsynced.get(number)
            covered = 0 if unsynced is None else unsynced.writes
        descriptor = fallback if unsynced is None else unsynced.descriptor
        try:
            if descriptor is not None:
                self._disk.sync_file(descriptor)
        except OSError:
            with self._table:
                self.verifier = next(self._later_verifiers)
                self._discard_saved()
            raise
        finally:
            if unsynced is not None:
                self._release(number, covered)

    def _close_if_deleted(self, number: _Number) -> None:
        with self._locks[number[1] % _LOCKS]:
            if (unsynced := self._unsynced.get(number)) and not os.fstat(unsynced.descriptor).st_nlink:
                self._release(number, unsynced.writes)

    def _release(self, number: _Number, covered: int) -> None:
        """Close a file, unless it has had more than `covered` writes. The caller holds the file's lock."""
        with self._table:
            unsynced = self._unsynced[number]
            if unsynced.writers or unsynced.writes != covered:
                return
            del self._unsynced[number]
        os.close(unsynced.descriptor)

    def _load(self) -> int:
        """Return the verifier of the previous process if that had synced everything during this boot, or else 0."""
        if self._saved is not None:
            with suppress(OSError, ValueError):
                boot, verifier = self._saved.read_text().rsplit(maxsplit=1)
                return int(verifier) if boot == self._boot else 0
        return 0

    def _save(self) -> None:
        with self._table:
            if self._saved is None or self._unsynced or self._failed or self._load() == self.verifier:
                return
            self._is_saved = True
            with suppress(OSError):  # the next process then assumes that writes were lost
                self._saved.write_text(f"{self._boot} {self.verifier}\n")

    def _discard_saved(self) -> None:
        if self._is_saved and self._saved is not None:
            self._saved.unlink(missing_ok=True)
        self._is_saved = False


def _number_of(file: int) -> _Number:
    found = os.fstat(file)
    return found.st_dev, found.st_ino


def _reopen(file: int) -> int:
    """Open a file again, if possible for reading only: a program cannot be run while it is open for writing."""
    try:
        return os.open(f"/proc/self/fd/{file}", os.O_RDONLY | os.O_CLOEXEC)
    except PermissionError:
        return os.dup(file)
