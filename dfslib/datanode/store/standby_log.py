"""The standby log: the namenode's latest commits, which are not yet in the metadata archive (metadata_files.py).

The append-only files are in log/ on the volume, in the format of wire/log.py. One namenode connection writes at a time,
and only to files that it created. After writing everything that is still needed, it requests deletion of the other
files.

Files are padded ahead of their records, so most syncs need not update the file size. A torn write can only follow the
acknowledged records, and it stays at the end of its file because no later connection appends to that file.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from dfslib.datanode.store.disk_errors import disk_errors
from dfslib.errors import NotFound, Unavailable
from dfslib.runtime.disk import Disk, write_at
from dfslib.runtime.executor import Executor
from dfslib.wire.log import FILLER, Append, Batch, log_frame, read_log

_NAME: Final = re.compile(r"\d{6}-\d{20}-[0-9a-f]{8}", re.ASCII)
_PADDING_MAX_BYTES: Final = 256 << 10
"""Maximum padding. It is also limited to the file's current size, since most files of a quiet cluster stay small."""
_PADDED_APPEND_MAX_BYTES: Final = 32 << 10
"""Larger appends add no padding: writing that much twice is slower than growing the file."""


class _OpenFile:
    """A newly created log file, open for appending. Every method may raise OSError."""

    def __init__(self, path: Path) -> None:
        self.fd: Final = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        self._end = 0
        """Offset of the end of the last record."""
        self._size = 0

    @property
    def padding_bytes(self) -> int:
        """How much can be appended without growing the file."""
        return self._size - self._end

    def append(self, frames: bytes) -> None:
        at, self._end = self._end, self._end + len(frames)
        if self._end > self._size:
            if len(frames) <= _PADDED_APPEND_MAX_BYTES:
                frames += FILLER * min(at, _PADDING_MAX_BYTES)
            self._size = at + len(frames)
        write_at(self.fd, frames, at)


class StandbyLog:
    """A datanode's copy of the namenode's latest metadata commits, as log files on one volume.

    Thread-safe; methods block on disk I/O.
    """

    def __init__(
        self, root: Path, require_space: Callable[[int], None], epoch: Callable[[], int], disk: Disk, executor: Executor
    ) -> None:
        """Open the log. Raises OSError.

        `require_space` raises NoSpace unless that many more bytes fit. `epoch` returns the highest epoch this datanode
        has seen.
        """
        self._disk = disk
        self._folder = root / "log"
        self._require_space = require_space
        self._epoch = epoch
        self._lock = executor.lock()
        self._writer = 0
        """ID of the only connection that may write."""
        self._open: dict[str, _OpenFile] = {}
        """The files that connection created, by name."""
        self._unsynced: set[str] = set()
        self._has_new_names = False
        self._folder.mkdir(exist_ok=True)
        disk.sync_directory(root)
        self._position = max((_last_position(self._folder / name) for name in self._names()), default="")

    @property
    def position(self) -> str:
        """The position (wire/positions.py) of the newest record stored here, even if since deleted, or "" if none."""
        return self._position

    def names(self) -> list[str]:
        """Return the sorted names of the log files. Raises InputOutput."""
        with disk_errors():
            return self._names()

    def _names(self) -> list[str]:
        return sorted(entry.name for entry in self._folder.iterdir() if _NAME.fullmatch(entry.name))

    def path(self, name: str) -> Path:
        """Return the path of a log file. Raises NotFound."""
        path = self._folder / name
        if not _NAME.fullmatch(name) or not path.is_file():
            raise NotFound("no such standby log file on this datanode", name)
        return path

    def begin(self) -> int:
        """Fence off all earlier writers and return the ID of the new one."""
        with self._lock:
            self._close_files()
            self._writer += 1
            return self._writer

    def apply(self, writer: int, batch: Batch) -> None:
        """Apply a batch of appends and deletions. The appends are durable on return.

        Raises Unavailable if a newer writer or a namenode with a higher epoch has taken over, NoSpace, or InputOutput.
        After any error the caller must close the connection.
        """
        position = self._position
        with self._lock, disk_errors():
            if writer != self._writer:
                raise Unavailable("a newer connection has taken over the standby log on this datanode")
            if batch.epoch < self._epoch():
                raise Unavailable(
                    f"the namenode's epoch {batch.epoch} is stale: this datanode has seen epoch {self._epoch()}"
                )
            for change in batch.changes:
                if isinstance(change, Append):
                    self._append(change)
                    position = max(position, change.position)
                else:
                    self._sync()  # the new appends may be the only other copy of the records being deleted
                    self._delete_all_except(change.names)
            self._sync()
            self._position = max(self._position, position)

    def close(self) -> None:
        self.begin()

    def _close_files(self) -> None:
        for file in self._open.values():
            os.close(file.fd)
        self._open.clear()
        self._unsynced.clear()

    def _append(self, change: Append) -> None:
        name = change.name
        data = b"".join([*map(log_frame, change.records[:-1]), log_frame(change.records[-1], change.position)])
        if name not in self._open or len(data) > self._open[name].padding_bytes:
            self._require_space(len(data))
        if name not in self._open:
            self._open[name] = _OpenFile(self._folder / name)
            self._has_new_names = True
        self._open[name].append(data)
        self._unsynced.add(name)

    def _sync(self) -> None:
        while self._unsynced:
            self._disk.sync_data(self._open[self._unsynced.pop()].fd)
        if self._has_new_names:
            self._disk.sync_directory(self._folder)
            self._has_new_names = False

    def _delete_all_except(self, names: Sequence[str]) -> None:
        for name in set(self._names()).difference(names):
            if name in self._open:
                os.close(self._open.pop(name).fd)
            (self._folder / name).unlink()


def _last_position(path: Path) -> str:
    with path.open("rb") as file:
        return max((position for position, _ in read_log(file)), default="")
