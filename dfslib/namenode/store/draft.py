"""A commit in the making: transactions one after the other, each on what those before it have written."""

from __future__ import annotations

from collections.abc import Callable
from itertools import filterfalse
from typing import Final, TypeVar

from dfslib.namenode.metadata.engine import Txn, Writes
from dfslib.namenode.metadata.lineage import LINEAGE
from dfslib.namenode.store.memtable import Memtable, Overlay, add_keys
from dfslib.namenode.store.read_cache import CachedTxn
from dfslib.namenode.store.write_buffer import WriteBuffer

T = TypeVar("T")

_MANY_KEYS: Final = 1000
"""A restore writes more at a time, each batch into an empty stretch of the store: one look spares one for each key."""


class Draft:
    """Nothing of it is written anywhere, and nobody else sees it."""

    def __init__(self, store: CachedTxn, memtable: Memtable, number: int) -> None:
        """Commit `number`, behind those of the memtable. Raises as LmdbTxn."""
        self.number: Final = number
        self.written: Final[dict[bytes, bytes | None]] = {}
        self.before: Final[dict[bytes, bytes | None]] = {}
        """What the keys of `written` had."""
        self.each: Final[list[tuple[object, Writes]]] = []
        """Who made each transaction, and what it wrote."""
        self.steps: Final[list[Writes]] = []
        """What each transaction wrote, divided at each `end_step`."""
        self.size = 0
        """Bytes of all that."""
        self._store = store
        self._below = memtable if memtable.writes else memtable._replace(base=store.get(LINEAGE), first=number)
        self._writes = dict(memtable.writes)
        self._keys = list(memtable.keys)
        self._txn = Overlay(store, number, self._writes, self._keys)

    @property
    def is_change(self) -> bool:
        """It is none where keys were deleted that were not there."""
        return any(value is not None or self.before[key] is not None for key, value in self.written.items())

    def run(self, fn: Callable[[Txn], T], by: object) -> T:
        """Add a transaction; its result. Raises what it does, and as LmdbTxn: then nothing of it is added."""
        buffer = WriteBuffer(self._txn)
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
        """The memtable with this commit, which has these records of its lineage."""
        self._lay(records)
        base, first, _, _, _, size = self._below
        return Memtable(base, first, self.number, self._writes, self._keys, size + self.size)

    def _lay(self, writes: Writes) -> None:
        add_keys(self._keys, list(filterfalse(self._writes.__contains__, writes) if self._writes else writes))
        self._writes.update(writes)
