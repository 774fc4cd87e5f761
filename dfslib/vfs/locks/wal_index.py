"""Recognizes a SQLite connection that attaches to the index of a write-ahead log (sqlite.org/walformat.html).

The index is the file `DATABASE-shm`, which all connections map and use as shared memory. Mappings are not coherent
across hosts. A writer on a second host fails, because it cannot map the file for writing. A read-only connection could
map it, and would combine an outdated index with a newer database. So a mount refuses the lock that each connection
takes before it maps the index. If no connection holds that lock, a read-only one builds a private index instead.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dfslib.vfs.filesystem import Lock, LockKind

IN_USE: Final = "cannot read this SQLite database: another host has it open in WAL mode; retry when that has closed it"
_ATTACH_BYTE: Final = 128
_REGION_BYTES: Final = 32 << 10
_EMPTY_BYTES: Final = 3
"""The size of an index that is about to be rebuilt."""


def is_attach_lock(lock: Lock) -> bool:
    """Return whether this is the lock that every connection holds on its index, or the test for it."""
    return lock.start == lock.end == _ATTACH_BYTE and lock.kind is not LockKind.UNLOCK


def is_index(names: Collection[bytes], size: int) -> bool:
    """Return whether a file with these names is a WAL index. If none is known, its size decides."""
    if names:
        return any(name.endswith(b"-shm") for name in names)
    return size <= _EMPTY_BYTES or not size % _REGION_BYTES
