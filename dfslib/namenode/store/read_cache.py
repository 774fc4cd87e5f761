"""Caches reads of LMDB's latest transaction.

Nearly every request reads the same few keys. Each LMDB call releases the GIL, and passing that between threads costs
more than the call. Each LMDB transaction, about one a second, gets a new cache, so nothing is ever stale.

Most other lookups are for keys that do not exist yet. Inode and block numbers increase, so new keys of one kind fall
into the same gap between two stored keys, and one search answers for all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dfslib.namenode.store.lmdb_txn import NO_GAP, Gap, LmdbTxn

_KEYS_MAX: Final = 10_000
_VALUE_MAX: Final = 1000
"""In bytes: enough for inodes and directory entries, but not for the contents of small files."""
_KIND_BYTES: Final = 2
"""The length of the prefix that gives a key's kind (tree/keys.py). The last gap of each kind is cached."""


class _Cached:
    """The values read in one LMDB transaction, and the last gap found for each kind of key."""

    def __init__(self, commit: int) -> None:
        self.commit: Final = commit
        self.values: Final[dict[bytes, bytes | None]] = {}
        self.gaps: Final[dict[bytes, Gap]] = {}


class ReadCache:
    """A thread-safe cache of the values read from LMDB's latest transaction."""

    def __init__(self) -> None:
        self._last = _Cached(-1)

    def over(self, txn: Any) -> CachedTxn:
        """Wrap a read-only LMDB transaction so that its reads use the cache."""
        cached = self._last
        if cached.commit != txn.id() or len(cached.values) > _KEYS_MAX:
            self._last = cached = _Cached(txn.id())
        return CachedTxn(txn, cached)

    def clear(self) -> None:
        """Empty the cache, because its values may have been read from a damaged file."""
        self._last = _Cached(-1)


class CachedTxn:
    """A `ReadTxn` that consults the cache first. It raises as `LmdbTxn`."""

    def __init__(self, txn: Any, cached: _Cached) -> None:
        self._txn = txn
        self._values = cached.values
        self._gaps = cached.gaps
        self._store: LmdbTxn | None = None

    @property
    def store(self) -> LmdbTxn:
        """The underlying LMDB snapshot, for reads that bypass the cache."""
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
        values = self._values
        if key in values:
            return values[key]
        before, behind = self._gaps.get(key[:_KIND_BYTES], NO_GAP)
        value = None if before < key < behind else self._find(key)
        if len(values) <= _KEYS_MAX and (value is None or len(value) <= _VALUE_MAX):
            values[key] = value
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        before, behind = self._gaps.get(start[:_KIND_BYTES], NO_GAP)
        return iter(()) if before < start and end <= behind else self.store.scan(start, end)

    def _find(self, key: bytes) -> bytes | None:
        found = self.store.find(key)
        if isinstance(found, Gap):
            self._gaps[key[:_KIND_BYTES]] = found
            return None
        return found
