"""Caches the reads of one LMDB transaction.

Nearly every request reads the same few keys. Each LMDB call releases the GIL, and passing that between threads costs
more than the call.

Most other lookups are for keys that do not exist yet. Inode and block numbers increase, so new keys of one kind fall
into the same gap between two stored keys, and one search answers for all of them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from dfslib.namenode.store.lmdb_txn import NO_GAP, Gap, LmdbTxn
from dfslib.tree.transactions.overlay import Get, Layer

_KEYS_MAX: Final = 10_000
_VALUE_MAX: Final = 1000
"""In bytes: enough for inodes and directory entries, but not for the contents of small files."""
_KIND_BYTES: Final = 2
"""The length of the prefix that gives a key's kind (tree/keys.py). The last gap of each kind is cached."""


class CachedTxn:
    """A `ReadTxn` that remembers what it has read from a read-only LMDB transaction. It raises as `LmdbTxn`."""

    def __init__(self, txn: Any, check_file: Callable[[], None] = lambda: None) -> None:
        self._check_file = check_file
        self._store = LmdbTxn(txn)
        self.number: Final = self._store.number
        self._values = Layer()
        self._values.__missing__ = self._find
        self.get: Get = self._values.__getitem__
        self._gaps: dict[bytes, Gap] = {}
        self.has_read_file = False
        """Set, after a call of `check_file`, by the first read that the cache cannot answer. It may be reset."""

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        gap = self._gaps.get(start[:_KIND_BYTES], NO_GAP)
        if gap.before < start and end <= gap.after:
            return iter(())
        if not self.has_read_file:
            self._begin_reading()
        return self._store.scan(start, end, partial(self._gaps.__setitem__, start[:_KIND_BYTES]))

    def _find(self, key: bytes) -> bytes | None:
        gap, value = self._gaps.get(key[:_KIND_BYTES], NO_GAP), None
        if not gap.before < key < gap.after:
            if not self.has_read_file:
                self._begin_reading()
            if isinstance(found := self._store.find(key), Gap):
                self._gaps[key[:_KIND_BYTES]] = found
            else:
                value = found
        if value is None or len(value) <= _VALUE_MAX:
            if len(self._values) >= _KEYS_MAX:
                self._values.clear()
            self._values[key] = value
        return value

    def _begin_reading(self) -> None:
        self._check_file()
        self.has_read_file = True

    def close(self) -> None:
        """Free the cache now. It refers to this object, so it would otherwise wait for the cycle collector."""
        self._values.clear()
        del self._values.__missing__
