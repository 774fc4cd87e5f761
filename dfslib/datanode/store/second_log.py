"""The namenode's latest commits, as it makes them: what no copy of its metadata has yet (metadata_files.py).

The files lie below log/ of the volume, in the form of wire/log.py, and are only appended to. One connection of the
namenode writes at a time, to files of its own; once it has written all that is needed, it has the others deleted.

A file grows ahead of its records, so that most syncs have nothing to write but a record. What a torn write leaves
stands behind all that was acknowledged, and stays the last: no connection goes on with another one's file.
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
_AHEAD_BYTES: Final = 256 << 10
"""At most, and no more than a file has already: most files of a quiet cluster get a few records."""
_SHORT_BYTES: Final = 32 << 10
"""To write more than this twice takes longer than to let the file grow."""


class _OpenFile:
    """A new one. Each method raises OSError."""

    def __init__(self, path: Path) -> None:
        self.fd: Final = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        self._end = 0
        """Of the records."""
        self._size = 0

    def append(self, frames: bytes) -> None:
        at, self._end = self._end, self._end + len(frames)
        if self._end > self._size:
            if len(frames) <= _SHORT_BYTES:
                frames += FILLER * min(at, _AHEAD_BYTES)
            self._size = at + len(frames)
        write_at(self.fd, frames, at)


class SecondLog:
    """For any thread; all of it waits for the disk."""

    def __init__(
        self, root: Path, require_space: Callable[[int], None], epoch: Callable[[], int], disk: Disk, executor: Executor
    ) -> None:
        """`require_space` raises NoSpace unless so many more bytes fit; `epoch` is the latest one that this datanode
        has met. Raises OSError."""
        self._disk = disk
        self._folder = root / "log"
        self._require_space = require_space
        self._epoch = epoch
        self._turn = executor.lock()
        self._writer = 0
        """Number of the connection that writes."""
        self._open: dict[str, _OpenFile] = {}
        """Its files, by name."""
        self._unsynced: set[str] = set()
        self._has_new_names = False
        self._folder.mkdir(exist_ok=True)
        disk.sync_directory(root)
        self._position = max((_last_position(self._folder / name) for name in self._names()), default="")

    @property
    def position(self) -> str:
        """What the newest record that was ever here leads to (wire/positions.py); empty where there was none."""
        return self._position

    def names(self) -> list[str]:
        """Sorted. Raises InputOutput."""
        with disk_errors():
            return self._names()

    def _names(self) -> list[str]:
        return sorted(entry.name for entry in self._folder.iterdir() if _NAME.fullmatch(entry.name))

    def path(self, name: str) -> Path:
        """Raises NotFound."""
        path = self._folder / name
        if not _NAME.fullmatch(name) or not path.is_file():
            raise NotFound("no such file of the namenode's log on this datanode", name)
        return path

    def begin(self) -> int:
        """Another connection writes from now on, and no earlier one; its number."""
        with self._turn:
            self._close_files()
            self._writer += 1
            return self._writer

    def take(self, writer: int, batch: Batch) -> None:
        """All of it is on disk when this returns.

        Raises Unavailable where this writer, or its namenode, was followed by another one; NoSpace or InputOutput:
        then the connection is to end.
        """
        position = max((change.position for change in batch.changes if isinstance(change, Append)), default="")
        with self._turn, disk_errors():
            if writer != self._writer:
                raise Unavailable("another connection writes the log on this datanode")
            if batch.epoch < self._epoch():
                raise Unavailable(f"this datanode has met a namenode of epoch {self._epoch()}, after {batch.epoch}")
            appended = (len(data) for one in batch.changes if isinstance(one, Append) for data in one.records)
            self._require_space(sum(appended))
            for change in batch.changes:
                if isinstance(change, Append):
                    self._append(change)
                else:
                    self._sync()  # what is deleted may be in what was appended, and nowhere else
                    self._keep(change.names)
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
        if name not in self._open:
            self._open[name] = _OpenFile(self._folder / name)
            self._has_new_names = True
        data = b"".join([*map(log_frame, change.records[:-1]), log_frame(change.records[-1], change.position)])
        self._open[name].append(data)
        self._unsynced.add(name)

    def _sync(self) -> None:
        while self._unsynced:
            self._disk.sync_data(self._open[self._unsynced.pop()].fd)
        if self._has_new_names:
            self._disk.sync_directory(self._folder)
            self._has_new_names = False

    def _keep(self, names: Sequence[str]) -> None:
        for name in set(self._names()).difference(names):
            if name in self._open:
                os.close(self._open.pop(name).fd)
            (self._folder / name).unlink()


def _last_position(path: Path) -> str:
    with path.open("rb") as file:
        return max((position for position, _ in read_log(file)), default="")
