"""Wraps an LMDB transaction, and adds a checksum to each value.

LMDB has no checksums, and a full check finds a flipped bit only after it may have been served or copied into other
records. So a store with the key CHECKSUMS appends the little-endian CRC32C of key and value to each value. No other
module sees these four bytes, and checkpoints do not contain them.

A damaged key cannot be found and misdirects the search for others, but such a search ends next to it. So a key counts
as missing only if both of its neighbours are intact and in order.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

import msgspec
from crc32c import crc32c

from dfslib.tree.transactions.engine import CHECKSUMS, FORMAT, KEY_MAX, UNCOUNTED, DamagedMetadata, Writes
from dfslib.tree.transactions.hash_chain import LINEAGE
from dfslib.tree.transactions.memtable import Memtable

OTHER_STORE: Final = "the store is not the one that was opened: another program has written to it"
APPENDED_KEYS: Final = 5000
"""A commit with this many keys may be a restore's, whose keys are sorted. A memtable is flushed before it has so many.
"""
_MOVED_KEYS: Final = 16
"""More keys than a store has of its own while it is being restored."""
_CHECKSUM_BYTES: Final = 4
_pack_checksum: Final = struct.Struct("<I").pack
_NUMBER_BYTES: Final = 8
_RESIDUE: Final = 0x48674BC7
"""The CRC32C of any bytes followed by their own CRC32C."""
_AFTER_ALL: Final = b"\xff" * (KEY_MAX + 1)


class Gap(msgspec.Struct, frozen=True, gc=False):
    """The range between two adjacent keys of a snapshot, which is known to contain no key."""

    before: bytes
    after: bytes


NO_GAP: Final = Gap(b"", b"")


class LmdbTxn:
    """An LMDB transaction that adds and verifies value checksums. Methods raise DamagedMetadata or lmdb.Error."""

    def __init__(self, txn: Any) -> None:
        self._txn = txn
        self._has_checksums = bool(txn.get(CHECKSUMS))  # its value is empty, except for its checksum

    def get(self, key: bytes) -> bytes | None:
        found = self.find(key)
        return None if isinstance(found, Gap) else found

    def find(self, key: bytes) -> bytes | Gap:
        """Return a key's value or, if it is absent, its two neighbouring keys (NO_GAP in a store without checksums)."""
        stored: bytes | None = self._txn.get(key)
        if stored is not None:
            return _checked(key, stored) if self._has_checksums else stored
        if not self._has_checksums:
            return NO_GAP
        with self._txn.cursor() as cursor:
            before, is_found = _seek(cursor, key)
            if not is_found:
                return Gap(before, _AFTER_ALL)
            after, value = cursor.item()
        _checked(after, value)
        if after == key:
            raise DamagedMetadata(f"the search for key {key!r} ends on the wrong page")
        return Gap(before, after)

    @property
    def number(self) -> int:
        """The commit number: LMDB's transaction ID plus the offset stored under UNCOUNTED.

        The offset is needed because one LMDB transaction may hold many commits.
        """
        return int(self._txn.id()) + int.from_bytes(self.get(UNCOUNTED) or b"", signed=True)

    def set_number(self, number: int) -> None:
        """Make this write transaction count as commit `number`."""
        self.write(UNCOUNTED, (number - self._txn.id()).to_bytes(_NUMBER_BYTES, signed=True))

    def replaced(self, key: bytes) -> bytes | None:
        """Return the current value of a key that is about to be overwritten, or None.

        Unlike `get`, this does not verify the neighbours of a missing key.
        """
        stored: bytes | None = self._txn.get(key)
        return _checked(key, stored) if self._has_checksums and stored is not None else stored

    def scan(
        self, start: bytes, end: bytes, on_empty: Callable[[Gap], None] | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records in [start, end). If there is none, pass the keys on both sides to `on_empty`."""
        has_checksums, after, is_empty = self._has_checksums, _AFTER_ALL, True
        with self._txn.cursor() as cursor:
            before, is_found = _seek(cursor, start) if has_checksums else (start, cursor.set_range(start))
            for key, stored in cursor if is_found else ():
                value = _checked(key, stored) if has_checksums else stored
                if key >= end:
                    after = key
                    break
                is_empty = False
                yield key, value
        if is_empty and on_empty is not None:
            on_empty(Gap(before, after))

    def write(self, key: bytes, value: bytes | None) -> bytes | None:
        """Put or delete a key, and return its previous value.

        Do not overwrite a long value in the transaction that wrote it: it would keep all its pages, which LMDB's
        verifier reports as damage.
        """
        new = None if value is None else self._stored([(key, value)])[0][1]
        stored: bytes | None = self._txn.pop(key) if new is None else self._txn.replace(key, new)
        return _checked(key, stored) if self._has_checksums and stored is not None else stored

    def write_commits(self, commits: Memtable, writes: Writes) -> None:
        """Write a memtable's combined `writes`. Raises DamagedMetadata unless it follows the store's last commit."""
        if self.number != commits.first or self.get(LINEAGE) != commits.base:
            raise DamagedMetadata(OTHER_STORE)
        if commits.last != commits.first:
            self.set_number(commits.last)
        keys = sorted(writes)
        records = [(key, value) for key in keys if (value := writes[key]) is not None]
        if len(records) == len(keys) >= APPENDED_KEYS and (after := self._remove_from(keys[0])) is not None:
            if self._put_at_end(records) != len(keys):
                raise DamagedMetadata(f"the store has keys after {keys[0][:64]!r} that no scan finds")
            for key, value in after:
                if key not in writes:
                    self.write(key, value)
            return
        for key in keys:
            if writes[key] is None:
                self._txn.delete(key)
        with self._txn.cursor() as cursor:
            cursor.putmulti(self._stored(records))

    def _stored(self, records: Sequence[tuple[bytes, bytes]]) -> Sequence[tuple[bytes, bytes]]:
        return _with_checksums(records) if self._has_checksums else records

    def load(self, parts: Iterable[Sequence[tuple[bytes, bytes]]]) -> bool:
        """Bulk-load sorted keys for a restore, into an empty key range that sorts after nearly all stored keys.

        Return False if that is not possible, if there are no keys, or if the range includes a key that determines how
        the store is read. The caller must then abort the transaction.
        """
        after = None
        for records in filter(None, parts):
            first, last = records[0][0], records[-1][0]
            if any(first <= key <= last for key in (CHECKSUMS, FORMAT, UNCOUNTED)):
                return False
            if after is None:
                after = self._remove_from(first)
            if after is None or (after and after[0][0] <= last):
                return False
            if self._put_at_end(records) != len(records):
                return False
        for key, value in after or ():
            self.write(key, value)
        return after is not None

    def append(self, records: Sequence[tuple[bytes, bytes]]) -> bool:
        """Append sorted keys after all stored ones. Return False if any is out of order. Then call `set_number`."""
        self._txn.delete(UNCOUNTED)
        return self._put_at_end(records) == len(records)

    def _remove_from(self, start: bytes) -> list[tuple[bytes, bytes]] | None:
        """Delete and return the keys from `start` on, because LMDB appends only after its last key.

        If there are many, delete none and return None.
        """
        after = list(islice(self.scan(start, UNCOUNTED + b"\0"), _MOVED_KEYS + 1))
        if len(after) > _MOVED_KEYS:
            return None
        for key, _ in after:
            self._txn.delete(key)
        return after

    def _put_at_end(self, records: Sequence[tuple[bytes, bytes]]) -> int:
        """Append records, and return how many were written: LMDB silently skips those that are out of order.

        Appending needs no search and fills pages completely, while inserting leaves them half empty.
        """
        with self._txn.cursor() as cursor:
            return int(cursor.putmulti(self._stored(records), append=True)[1])

    def finish(self) -> None:
        """Add or strip the checksums of all values if the key CHECKSUMS was added or removed. Call this last."""
        if (self._txn.get(CHECKSUMS) is not None) == self._has_checksums:
            return
        with self._txn.cursor() as cursor:
            for key, stored in cursor:
                if self._has_checksums:
                    cursor.delete()  # the value gets shorter: see `write`
                    cursor.put(key, _checked(key, stored))
                else:
                    cursor.put(*_with_checksums([(key, stored)])[0])


def _seek(cursor: Any, key: bytes) -> tuple[bytes, bool]:
    """Move a cursor to the first key at or after `key`, and verify the key before that.

    Returns that previous key, or b"", and whether the cursor is on a key. The caller verifies the latter key.
    """
    is_found: bool = cursor.set_range(key)
    if is_found and cursor.key() < key:
        raise DamagedMetadata(f"the search for key {key!r} ends too early")
    if not (cursor.prev() if is_found else cursor.last()):
        return b"", is_found and bool(cursor.first())
    before, stored = cursor.item()
    _checked(before, stored)
    if before >= key:
        raise DamagedMetadata(f"the search for key {key!r} ends too late")
    return before, bool(cursor.next())


def _with_checksums(records: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    return [(key, value if key == FORMAT else value + _pack_checksum(crc32c(key + value))) for key, value in records]


def _checked(key: bytes, stored: bytes) -> bytes:
    if key == FORMAT:
        return stored
    if crc32c(stored, crc32c(key)) != _RESIDUE:
        raise DamagedMetadata(f"key {key[:64]!r} or its value is not what was written")
    return stored[:-_CHECKSUM_BYTES]
