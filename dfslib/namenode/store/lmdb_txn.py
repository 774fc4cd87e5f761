"""LMDB's transactions as the engine gives them, and the checksum behind each value.

LMDB has no checksums: it gives what the disk gives. A check of the whole store finds a bit that has changed, but later,
when it may have been served, or written into other records. So a store that has the key CHECKSUMS keeps with each value
the CRC32C of key and value, in 4 bytes, little-endian. Nothing outside this module sees them, and no copy has them.

A changed key hides itself, and misleads the search for others. Such a search ends beside it. So a key is taken for
missing only where the two on both sides of its place are right, and in order.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from crc32c import crc32c

from dfslib.namenode.metadata.engine import CHECKSUMS, FORMAT, KEY_MAX, UNCOUNTED, DamagedMetadata
from dfslib.namenode.metadata.lineage import LINEAGE
from dfslib.namenode.store.memtable import Memtable

OTHER_STORE: Final = "the store is not the one that was opened: somebody has written into it"
APPENDED_KEYS: Final = 5000
"""A commit of so many keys may be a restore's, which come in order. No memtable that has waited has as many."""
_MOVED_KEYS: Final = 16
"""More than a store that is being restored has of its own."""
_CHECKSUM_BYTES: Final = 4
_pack_checksum: Final = struct.Struct("<I").pack
_NUMBER_BYTES: Final = 8
_RESIDUE: Final = 0x48674BC7
"""The CRC32C of any bytes that end with their own."""
_BEHIND_ALL: Final = b"\xff" * (KEY_MAX + 1)


class Gap(NamedTuple):
    """A commit has no key between these two."""

    before: bytes
    behind: bytes


NO_GAP: Final = Gap(b"", b"")


class LmdbTxn:
    """See `ReadTxn`. Whatever reads or writes raises DamagedMetadata, lmdb.Error."""

    def __init__(self, txn: Any) -> None:
        self._txn = txn
        self._has_checksums = bool(txn.get(CHECKSUMS))  # its value is empty, but for its own checksum

    def get(self, key: bytes) -> bytes | None:
        found = self.find(key)
        return None if isinstance(found, Gap) else found

    def find(self, key: bytes) -> bytes | Gap:
        """The value of a key, or the gap that it lies in; NO_GAP in a store without checksums."""
        stored: bytes | None = self._txn.get(key)
        if stored is not None:
            return _checked(key, stored) if self._has_checksums else stored
        if not self._has_checksums:
            return NO_GAP
        with self._txn.cursor() as cursor:
            before, is_found = _seek(cursor, key)
            if not is_found:
                return Gap(before, _BEHIND_ALL)
            behind, value = cursor.item()
        _checked(behind, value)
        if behind == key:
            raise DamagedMetadata(f"the search for key {key!r} ends on another page than it is on")
        return Gap(before, behind)

    @property
    def number(self) -> int:
        """LMDB counts its commits, those that change something, in the page that makes each of them valid. One of them
        may have many of ours."""
        return int(self._txn.id()) + int.from_bytes(self.get(UNCOUNTED) or b"", signed=True)

    def set_number(self, number: int) -> None:
        """Make this write transaction count as commit `number`."""
        self.write(UNCOUNTED, (number - self._txn.id()).to_bytes(_NUMBER_BYTES, signed=True))

    def replaced(self, key: bytes) -> bytes | None:
        """As `get`, of a key that is going to be written: one that is missing is not asked about any further."""
        stored: bytes | None = self._txn.get(key)
        return _checked(key, stored) if self._has_checksums and stored is not None else stored

    def has_none_among(self, keys: Collection[bytes]) -> bool:
        """Says whether the store is empty from the least of these keys to the greatest. It needs one key at least."""
        return next(self.scan(min(keys), max(keys) + b"\0"), None) is None

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        has_checksums = self._has_checksums
        with self._txn.cursor() as cursor:
            if _seek(cursor, start)[1] if has_checksums else cursor.set_range(start):
                for key, stored in cursor:
                    value = _checked(key, stored) if has_checksums else stored
                    if key >= end:
                        return
                    yield key, value

    def write(self, key: bytes, value: bytes | None) -> bytes | None:
        """Give the key this value, or delete it; return what it had. A long value is written once in a transaction: it
        keeps all of its pages when a shorter one is written over it, and LMDB's verifier takes that for damage."""
        new = _with_checksum(key, value) if self._has_checksums and value is not None else value
        stored: bytes | None = self._txn.pop(key) if new is None else self._txn.replace(key, new)
        return _checked(key, stored) if self._has_checksums and stored is not None else stored

    def write_commits(self, commits: Memtable) -> None:
        """Have this transaction be all of these. Raises DamagedMetadata where they go on from another commit."""
        if self.number != commits.first or self.get(LINEAGE) != commits.base:
            raise DamagedMetadata(OTHER_STORE)
        if commits.last != commits.first:
            self.set_number(commits.last)
        writes = commits.writes
        if len(commits.keys) >= APPENDED_KEYS and self._append(commits):
            return
        for key in commits.keys:
            if writes[key] is None:
                self._txn.delete(key)
        has_checksums = self._has_checksums
        with self._txn.cursor() as cursor:
            cursor.putmulti(
                (key, _with_checksum(key, value) if has_checksums else value)
                for key in commits.keys
                if (value := writes[key]) is not None
            )

    def _append(self, commits: Memtable) -> bool:
        """Write commits that delete nothing, and whose keys come behind nearly all of the store's; whether they are
        such."""
        keys = commits.keys
        values: list[Any] = list(map(commits.writes.__getitem__, keys))
        if None in values or (behind := self._take_out_from(keys[0])) is None:
            return False
        stored = map(_with_checksum, keys, values) if self._has_checksums else values
        if self._put_at_end(zip(keys, stored, strict=True)) != len(keys):
            raise DamagedMetadata(f"the store has keys behind {keys[0][:64]!r} that no scan finds")
        for key, value in behind:
            if key not in commits.writes:
                self.write(key, value)
        return True

    def load(self, parts: Iterable[Sequence[tuple[bytes, bytes]]]) -> bool:
        """Write keys that are in order, none of which says how the store is read, into an empty stretch behind nearly
        all of the store's; whether they are such, and one at least. If not, the transaction is to be given up."""
        behind = None
        for records in filter(None, parts):
            first, last = records[0][0], records[-1][0]
            if any(first <= key <= last for key in (CHECKSUMS, FORMAT, UNCOUNTED)):
                return False
            if behind is None:
                behind = self._take_out_from(first)
            if behind is None or (behind and behind[0][0] <= last):
                return False
            # Like `_with_checksum`, but without a call for each record.
            stored = ((key, value + _pack_checksum(crc32c(key + value))) for key, value in records)
            if self._put_at_end(stored if self._has_checksums else records) != len(records):
                return False
        for key, value in behind or ():
            self.write(key, value)
        return behind is not None

    def append(self, records: Sequence[tuple[bytes, bytes]]) -> bool:
        """Write sorted keys after all existing ones, and return False if they are not. Call `set_number` afterwards."""
        self._txn.delete(UNCOUNTED)
        stored = ((key, _with_checksum(key, value)) for key, value in records) if self._has_checksums else records
        return self._put_at_end(stored) == len(records)

    def _take_out_from(self, start: bytes) -> list[tuple[bytes, bytes]] | None:
        """LMDB appends behind its last key only. So delete the few from here on, and return them to be put back; None
        where they are many, and stay."""
        behind = list(islice(self.scan(start, UNCOUNTED + b"\0"), _MOVED_KEYS + 1))
        if len(behind) > _MOVED_KEYS:
            return None
        for key, _ in behind:
            self._txn.delete(key)
        return behind

    def _put_at_end(self, stored: Iterable[tuple[bytes, bytes]]) -> int:
        """How many were written: LMDB leaves out what is not in order, and raises nothing. It searches for no key that
        is appended, and fills its pages, where it else leaves half of each empty."""
        with self._txn.cursor() as cursor:
            return int(cursor.putmulti(stored, append=True)[1])

    def finish(self) -> bool:
        """Behind the last write. Where the key CHECKSUMS has come or gone, all values are written anew, with their
        checksums or without; returns whether they were."""
        if (self._txn.get(CHECKSUMS) is not None) == self._has_checksums:
            return False
        convert = _checked if self._has_checksums else _with_checksum
        with self._txn.cursor() as cursor:
            for key, stored in cursor:
                if self._has_checksums:  # it gets shorter: see `write`
                    cursor.delete()
                cursor.put(key, convert(key, stored))
        return True


def _seek(cursor: Any, key: bytes) -> tuple[bytes, bool]:
    """Move as `cursor.set_range` does. Returns the key before that place, which is checked, or b""; and whether there
    is one at the place, which the caller checks."""
    is_found: bool = cursor.set_range(key)
    if is_found and cursor.key() < key:
        raise DamagedMetadata(f"the search for key {key!r} ends before its place")
    if not (cursor.prev() if is_found else cursor.last()):
        return b"", is_found and bool(cursor.first())
    before, stored = cursor.item()
    _checked(before, stored)
    if before >= key:
        raise DamagedMetadata(f"the search for key {key!r} ends behind its place")
    return before, bool(cursor.next())


def _with_checksum(key: bytes, value: bytes) -> bytes:
    return value if key == FORMAT else value + _pack_checksum(crc32c(key + value))


def _checked(key: bytes, stored: bytes) -> bytes:
    if key == FORMAT:
        return stored
    if crc32c(stored, crc32c(key)) != _RESIDUE:
        raise DamagedMetadata(f"key {key[:64]!r} or its value is not what was written")
    return stored[:-_CHECKSUM_BYTES]
