"""The end of the log in memory, and the cursors that read it: the archive, the standby datanode and the event feed.

The commit thread appends; cursors read from any thread. Records are dropped once every cursor has passed them, or when
the tail exceeds its size limit. A cursor that needs a dropped record gets `Trimmed` and restarts from a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

from dfslib.namenode.replication.log.port import Record
from dfslib.runtime.executor import Executor
from dfslib.tree.transactions.engine import Writes

BYTES_MAX: Final = 128 << 20
"""About 200,000 small changes. It bounds the memory of the tail and the disk space of the local log."""
_RECORD_BYTES: Final = 300
"""The memory that a record takes in addition to its data."""

_position: Final = attrgetter("position")

Annotate = Callable[[Sequence[Sequence[Writes]], Writes], bytes | None]
"""Returns `Record.changes`, given the steps of each transaction of a commit and the values that they replace."""


class Trimmed(Exception):
    """The record that a cursor needs next is no longer in the log, or never was."""


class LogTail:
    def __init__(self, executor: Executor) -> None:
        self._lock = executor.lock()
        self._records: list[Record] = []
        self._cursors: tuple[Cursor, ...] = ()
        self.start = 0
        """The number of the commit before the first record."""
        self.committed = 0
        """The number of the last durable commit."""
        self.last = 0
        """The number of the last record, which may be one further."""
        self.size_bytes = 0
        self.annotate: Annotate | None = None

    def cursor(self, position: int, wake: Callable[[], object] = lambda: None, *, is_early: bool = False) -> Cursor:
        """Return a cursor that keeps the records after `position`.

        `wake` is called in the commit thread when there is more to read. An early cursor also reads the record that is
        being synced.
        """
        cursor = Cursor(self, position, wake, is_early)
        with self._lock:
            self._cursors += (cursor,)
        return cursor

    def reset(self, number: int, records: Sequence[Record] = ()) -> None:
        """Replace the contents by `records`, which end with the durable commit `number`."""
        with self._lock:
            self._records = list(records)
            self.start, self.committed, self.last = number - len(records), number, number
            self.size_bytes = sum(map(_size, records))
            self._trim()
        for cursor in self._cursors:
            cursor.wake()

    def append(self, record: Record) -> None:
        """Add a record that is not yet durable, visible only to cursors with `is_early`. Duplicates are ignored.

        It must be committed next, or the engine fails.
        """
        with self._lock:
            if record.head.number <= self.last:
                return
            self.last += 1
            self._records.append(record)
            self.size_bytes += _size(record)
        for cursor in self._cursors:
            if cursor.is_early:
                cursor.wake()

    def commit(self, record: Record) -> None:
        """Mark a record as durable and make it visible to all cursors, appending it first if necessary."""
        if record.head.number > self.last:
            self.append(record)
        with self._lock:
            self.committed = record.head.number
            if self.size_bytes > BYTES_MAX or not self._cursors:
                self._trim()
        for cursor in self._cursors:
            if not cursor.is_early:
                cursor.wake()

    def _read(self, after: int, bytes_max: int, *, is_early: bool, skips: bool = False) -> list[Record]:
        with self._lock:
            if after < self.start and not skips:
                raise Trimmed(f"the log no longer has commit {after + 1}")
            first = end = max(after - self.start, 0)
            stop = len(self._records) if is_early else self.committed - self.start
            while end < stop and (end == first or bytes_max >= len(self._records[end].data)):
                bytes_max -= len(self._records[end].data)
                end += 1
            return self._records[first:end]

    def _advance(self, cursor: Cursor, position: int) -> None:
        with self._lock:
            cursor.position = position
            self._trim()

    def _close(self, closed: Cursor) -> None:
        with self._lock:
            self._cursors = tuple(cursor for cursor in self._cursors if cursor is not closed)
            self._trim()

    def _trim(self) -> None:
        passed = min(map(_position, self._cursors), default=self.committed)
        limit = BYTES_MAX * 7 // 8 if self.size_bytes > BYTES_MAX else BYTES_MAX  # not again at the next commit
        count = 0
        while self.start < self.committed and (self.start < passed or self.size_bytes > limit):
            self.size_bytes -= _size(self._records[count])
            self.start, count = self.start + 1, count + 1
        del self._records[:count]


class Cursor:
    """One reader's position in the log. The records after it are not trimmed, up to the tail's size limit."""

    def __init__(self, tail: LogTail, position: int, wake: Callable[[], object], is_early: bool) -> None:
        self._tail = tail
        self.position = position
        self.wake: Final = wake
        self.is_early: Final = is_early

    def read(self, bytes_max: int = BYTES_MAX, after: int | None = None) -> list[Record]:
        """Return the next records, at least one if there is any. `after` overrides `position`. Raises Trimmed."""
        return self._tail._read(self.position if after is None else after, bytes_max, is_early=self.is_early)

    def read_available(self, after: int) -> list[Record]:
        """Return the records after commit `after` that are still in memory, skipping any that were trimmed."""
        return self._tail._read(after, BYTES_MAX * 2, is_early=self.is_early, skips=True)

    def advance(self, position: int) -> None:
        self._tail._advance(self, position)

    def close(self) -> None:
        self._tail._close(self)


def _size(record: Record) -> int:
    return _RECORD_BYTES + len(record.data) + len(record.changes or b"")
