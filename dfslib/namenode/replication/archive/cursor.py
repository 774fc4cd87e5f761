"""Tracks how far the log has been archived on datanodes. The namenode and its standby keep all later commits.

A single namenode saves that position in `log/archived`, as one frame (wire/frames.py) of epoch and commit number. If
the file is lost, a standby can follow again after the next checkpoint.
"""

from __future__ import annotations

from io import BytesIO
from pathlib import Path
from typing import Final

import msgspec

from dfslib.namenode.replication.archive.stretches import LogHeader, decode_commit, split_epochs
from dfslib.namenode.replication.log.port import Record
from dfslib.namenode.replication.log.tail import LogTail
from dfslib.runtime.disk import Disk
from dfslib.tree import keys
from dfslib.version import FORMAT_VERSION
from dfslib.wire.frames import frame, read_frames

FILE: Final = "archived"


class ArchiveCursor:
    """The position up to which the log has been archived. It keeps later commits from being trimmed.

    Create it before the store opens. Use it on the event loop, except for `save`.
    """

    def __init__(self, tail: LogTail, path: Path | None, disk: Disk) -> None:
        """Track the archived position in `tail`, and persist it in the file `path`.

        `path` is None in a group, whose leader starts with an empty tail.
        """
        self._tail = tail
        self._path = path
        self._disk = disk
        self._cursor = tail.cursor(0)
        self.epoch = 0
        self.opened_at = 0
        """The last commit before the metadata was served in this epoch by this process."""
        self._origin: int | None = None
        """The commit after which the log has to continue: the archive's last one, or that before an empty store."""
        self.is_continued = False
        """Whether the archive and the log together had every commit when the metadata was opened."""
        self._saved = (0, 0)

    def opened(self, epoch: int) -> None:
        """Load the saved archive position, and check whether the log continues from it. Raises OSError.

        Call this when the metadata is about to be served, and when a new epoch begins.
        """
        self.epoch, self.opened_at = epoch, self._tail.committed
        saved_epoch, number = self._saved = self._read()
        if self._path is None:
            saved_epoch, number = epoch, self.opened_at
        self.is_continued = saved_epoch == epoch and self._tail.start <= number <= self.opened_at and number > 0
        self._origin = number if self.is_continued else self._find_empty_start()
        self._cursor.advance(self.opened_at if self._origin is None else self._origin)

    def _read(self) -> tuple[int, int]:
        data = self._path.read_bytes() if self._path is not None and self._path.exists() else b""
        payload = next(read_frames(BytesIO(data), len(data)), None)
        return (0, 0) if payload is None else msgspec.msgpack.decode(payload, type=tuple[int, int])

    def _find_empty_start(self) -> int | None:
        """Return the number of the commit after which the store was last empty, if the log has all commits since."""
        logged = self._cursor.read_available(0)
        marks = (decode_commit(one) for one in logged if keys.CLUSTER in one.data or keys.RESTORING in one.data)
        parts = split_epochs(LogHeader("", 0, FORMAT_VERSION, ()), marks)
        return parts[-1].commits[0][0] - 1 if parts and parts[-1].is_self_contained else None

    @property
    def needed_after(self) -> int | None:
        """The commit after which a restore needs the log as well as the archive, or None if the log has a gap."""
        return self._origin if self._origin is not None and self._origin >= self._tail.start else None

    @property
    def position(self) -> int:
        return self._cursor.position

    def read(self, after: int) -> tuple[list[Record], int]:
        """Return the log records after commit `after` that are still available, and the last commit's number."""
        last = self._tail.committed
        records = self._cursor.read_available(after)
        return records, records[-1].head.number if records else last

    def advance(self, epoch: int, number: int) -> None:
        """Note that a datanode has archived every commit up to this one."""
        if epoch == self.epoch and number >= self._cursor.position:
            self._origin = number
            self._cursor.advance(number)

    def save(self, epoch: int, number: int) -> None:
        """Persist that the log is archived up to commit `number` of `epoch`. Blocks. Raises OSError."""
        if self._path is not None and (epoch, number) > self._saved and self._path.parent.exists():
            self._disk.replace_file(self._path, frame(msgspec.msgpack.encode((epoch, number))))
            self._saved = epoch, number
