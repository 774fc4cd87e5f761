"""What was read of LMDB's last commit, for as long as that is its last one.

Nearly each request reads the same few keys. Each call of LMDB gives up the interpreter's lock, and to hand that from
thread to thread costs more than the call. LMDB gets a commit about once a second, and each has a dict of its own: so
nothing is ever out of date.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dfslib.namenode.metadata.lmdb_txn import LmdbTxn

_KEYS_MAX: Final = 10_000
_VALUE_MAX: Final = 1000
"""Bytes: inodes and names, not the bytes of small files."""


class ReadCache:
    """For any thread."""

    def __init__(self) -> None:
        self._last: tuple[int, dict[bytes, bytes | None]] = (-1, {})

    def over(self, txn: Any) -> CachedTxn:
        """`txn` is LMDB's, and reads only."""
        number, known = self._last
        if number != txn.id() or len(known) > _KEYS_MAX:
            known = {}
            self._last = txn.id(), known
        return CachedTxn(txn, known)

    def clear(self) -> None:
        """The file may have been another one than it should."""
        self._last = (-1, {})


class CachedTxn:
    """As LmdbTxn."""

    def __init__(self, txn: Any, known: dict[bytes, bytes | None]) -> None:
        self._txn = txn
        self._known = known
        self._store: LmdbTxn | None = None

    @property
    def store(self) -> LmdbTxn:
        """Past the cache."""
        if self._store is None:
            self._store = LmdbTxn(self._txn)
        return self._store

    @property
    def has_read_file(self) -> bool:
        return self._store is not None

    @property
    def number(self) -> int:
        return self.store.number

    def get(self, key: bytes) -> bytes | None:
        known = self._known
        if key in known:
            return known[key]
        value = self.store.get(key)
        if len(value or b"") <= _VALUE_MAX and len(known) <= _KEYS_MAX:
            known[key] = value
        return value

    def replaced(self, key: bytes) -> bytes | None:
        return self._known[key] if key in self._known else self.store.replaced(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.store.scan(start, end)
