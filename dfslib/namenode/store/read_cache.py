"""What was read of LMDB's last commit, for as long as that is its last one.

Nearly each request reads the same few keys. Each call of LMDB gives up the interpreter's lock, and to hand that from
thread to thread costs more than the call. LMDB gets a commit about once a second, and each has a dict of its own: so
nothing is ever out of date.

Most other keys are new ones. Inodes and blocks are numbered upwards, so the new keys of one kind lie in the same gap
between two old ones: one search answers for all of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dfslib.namenode.store.lmdb_txn import NO_GAP, Gap, LmdbTxn

_KEYS_MAX: Final = 10_000
_VALUE_MAX: Final = 1000
"""Bytes: inodes and names, not the bytes of small files."""
_KIND_BYTES: Final = 2
"""So many bytes tell the kind of a key (namespace/keys.py). The last gap of each kind is kept."""


class _Known:
    """Of one commit of LMDB's. `gaps`: by the kind of the key that was searched for."""

    def __init__(self, commit: int) -> None:
        self.commit: Final = commit
        self.values: Final[dict[bytes, bytes | None]] = {}
        self.gaps: Final[dict[bytes, Gap]] = {}


class ReadCache:
    """For any thread."""

    def __init__(self) -> None:
        self._last = _Known(-1)

    def over(self, txn: Any) -> CachedTxn:
        """`txn` is LMDB's, and reads only."""
        known = self._last
        if known.commit != txn.id() or len(known.values) > _KEYS_MAX:
            self._last = known = _Known(txn.id())
        return CachedTxn(txn, known)

    def clear(self) -> None:
        """The file may have been another one than it should."""
        self._last = _Known(-1)


class CachedTxn:
    """As LmdbTxn."""

    def __init__(self, txn: Any, known: _Known) -> None:
        self._txn = txn
        self._values = known.values
        self._gaps = known.gaps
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
