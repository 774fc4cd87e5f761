"""Runs transactions one after the other, each seeing the writes of those before it, to form one commit."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import filterfalse
from typing import Final, TypeVar

from dfslib.namenode.store.read_cache import CachedTxn
from dfslib.tree.transactions.engine import ReadTxn, Txn, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE
from dfslib.tree.transactions.memtable import Memtable, Overlay, add_keys
from dfslib.tree.transactions.write_buffer import WriteBuffer

T = TypeVar("T")
V = TypeVar("V", bytes, bytes | None)

_MANY_KEYS: Final = 1000
"""A restore writes larger batches, each into an empty key range: one scan then replaces a lookup for each key."""
_READ_BYTES: Final = 1024
"""So much of a value counts as one more read: the extents of one chunk can take milliseconds to process."""


class TooLong(BaseException):
    """A transaction has exceeded its read limit. A BaseException, so that `except Exception` does not catch it."""


class _LimitedBuffer(WriteBuffer):
    """A write buffer that raises TooLong after `reads_max` reads, including reads of its own writes."""

    def __init__(self, base: ReadTxn, reads_max: int) -> None:
        super().__init__(base)
        self._left_bytes = reads_max * _READ_BYTES

    def get(self, key: bytes) -> bytes | None:
        return self._counted(self._writes[key] if key in self._writes else self._base.get(key))

    def before(self, key: bytes) -> bytes | None:
        return self._counted(self._base.get(key))

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return ((key, self._counted(value)) for key, value in super().scan(start, end))

    def _counted(self, value: V) -> V:
        self._left_bytes -= _READ_BYTES + len(value or b"")
        if self._left_bytes < 0:
            raise TooLong
        return value


class Draft:
    """The next commit, in memory and invisible to readers. Every method raises as `LmdbTxn`."""

    def __init__(self, store: CachedTxn, memtable: Memtable, number: int) -> None:
        self.number: Final = number
        self.written: Final[dict[bytes, bytes | None]] = {}
        self.before: Final[dict[bytes, bytes | None]] = {}
        """The previous values of the keys in `written`."""
        self.each: Final[list[tuple[object, Writes]]] = []
        """The author and the writes of each transaction."""
        self.steps: Final[list[Writes]] = []
        """What each transaction wrote, divided at each `end_step`."""
        self.size = 0
        """Of all keys and values written, in bytes."""
        self._store = store
        self._below = memtable if memtable.writes else memtable._replace(base=store.get(LINEAGE), first=number)
        self._writes = dict(memtable.writes)
        self._keys = list(memtable.keys)
        self._txn = Overlay(store, number, self._writes, self._keys)

    @property
    def is_change(self) -> bool:
        """Whether the draft changes anything: it writes a value, or deletes a key that existed."""
        return any(value is not None or self.before[key] is not None for key, value in self.written.items())

    def run(self, fn: Callable[[Txn], T], by: object, reads_max: int | None = None) -> T:
        """Run a transaction, add its writes to the draft, and return its result. If it raises, nothing is added."""
        buffer = WriteBuffer(self._txn) if reads_max is None else _LimitedBuffer(self._txn, reads_max)
        result = fn(buffer)
        writes, known = buffer.writes, self._writes
        stored = self._store.get
        if len(writes) >= _MANY_KEYS and not known and self._store.store.has_none_among(writes):
            was: Writes = dict.fromkeys(writes)
        else:
            was = {key: known[key] if key in known else stored(key) for key in writes if key not in self.before}
        self.before.update(was)
        self.size += sum(map(len, writes)) + sum(map(len, filter(None, writes.values())))
        self._lay(writes)
        self.written.update(writes)
        self.each.append((by, writes))
        self.steps.extend(buffer.steps)
        return result

    def finish(self, records: Writes) -> Memtable:
        """Add the commit's history records, and return the memtable that includes it."""
        self._lay(records)
        base, first, _, _, _, size = self._below
        return Memtable(base, first, self.number, self._writes, self._keys, size + self.size)

    def _lay(self, writes: Writes) -> None:
        add_keys(self._keys, list(filterfalse(self._writes.__contains__, writes) if self._writes else writes))
        self._writes.update(writes)
