"""Runs transactions one after the other, each seeing the writes of those before it, to form one commit."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import filterfalse
from typing import Final, TypeVar

from dfslib.namenode.store.views import View
from dfslib.tree.transactions.engine import ReadTxn, Txn, Writes
from dfslib.tree.transactions.memtable import Memtable
from dfslib.tree.transactions.overlay import Overlay
from dfslib.tree.transactions.write_buffer import WriteBuffer

T = TypeVar("T")

_MANY_KEYS: Final = 1000
"""A restore writes larger batches, each into an empty key range: one scan then replaces a lookup for each key."""
_READ_BYTES: Final = 1024
"""So much of a value counts as one more read: the extents of one chunk can take milliseconds to process."""


class TooLong(BaseException):
    """A transaction has exceeded its read limit. A BaseException, so that `except Exception` does not catch it."""


class _LimitedBuffer(WriteBuffer):
    """A write buffer that raises TooLong after `reads_max` reads, including reads of its own writes."""

    def __init__(self, initial: ReadTxn, reads_max: int) -> None:
        super().__init__(initial)
        self._left_bytes = reads_max * _READ_BYTES
        self.get = self._counted_get

    def _counted_get(self, key: bytes) -> bytes | None:
        value = self.writes[key]
        self._left_bytes -= _READ_BYTES + len(value or b"")
        if self._left_bytes < 0:
            raise TooLong
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return map(self._counted_record, super().scan(start, end))

    def _counted_record(self, record: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        self._left_bytes -= _READ_BYTES + len(record[1])
        if self._left_bytes < 0:
            raise TooLong
        return record


class Draft(Overlay):
    """The next commit, in memory and invisible to readers. `run` needs the view, and raises as `LmdbTxn`."""

    def __init__(self, view: View, memtable: Memtable, number: int) -> None:
        super().__init__(view, number)
        self.before: Final[dict[bytes, bytes | None]] = {}
        """The previous values of the keys in `writes`."""
        self.each: Final[list[tuple[object, Writes]]] = []
        """The author and the writes of each transaction."""
        self.steps: Final[list[Sequence[Writes]]] = []
        """What each transaction wrote, divided at each `end_step`."""
        self.size = 0
        """Of all keys and values written, in bytes."""
        self._view = view
        self._memtable = memtable
        self._key_count = memtable.key_count

    @property
    def is_change(self) -> bool:
        """Whether the draft changes anything: it writes a value, or deletes a key that existed."""
        return [*self.writes.values(), *self.before.values()].count(None) < 2 * len(self.writes)

    def run(self, fn: Callable[[Txn], T], by: object, reads_max: int | None = None) -> T:
        """Run a transaction, add its writes to the draft, and return its result. If it raises, nothing is added."""
        buffer = WriteBuffer(self) if reads_max is None else _LimitedBuffer(self, reads_max)
        result = fn(buffer)
        writes, view = buffer.writes, self._view
        new = list(filterfalse(self.writes.__contains__, writes))
        if len(new) >= _MANY_KEYS and next(view.scan(min(new), max(new) + b"\0"), None) is None:
            self.before.update(dict.fromkeys(new))
        else:
            self.before.update(zip(new, list(map(view.get, new)), strict=True))
        self._key_count += len(new) - sum(map(view.writes.__contains__, new))
        self.size += sum(map(len, writes)) + sum(map(len, filter(None, writes.values())))
        self.writes.update(writes)
        self.each.append((by, writes))
        self.steps.append(buffer.steps or [writes])
        return result

    def finish(self, records: Writes) -> Memtable:
        """Return the memtable with this commit and its history records added."""
        below, writes = self._memtable, {**self.writes, **records}
        if not below.key_count:
            return Memtable(self._view.base, self.number, self.number, len(writes), self.size, writes)
        return Memtable(below.base, below.first, self.number, self._key_count, below.size + self.size, writes, below)
