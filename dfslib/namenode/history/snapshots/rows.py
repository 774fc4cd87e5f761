"""Rows: the saved values of the keys of inodes, entries, names and extended attributes.

A row is tagged with the newest snapshot that covered its key when the key changed. It is the key's value in all
snapshots after the tag of the previous row (`since`), up to its own tag. So a snapshot reads the first row whose tag is
not below its generation, or else the live value.

The `D` index lists the rows by tag, project and `since`. All rows of such a group are seen by the same snapshots,
except that a snapshot does not see inodes above its `last_inode`. So deleting a snapshot skips what it cannot free.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec

from dfslib.model import InodeId
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_GROUP: Final = struct.Struct(">cQQQ")
_TAG: Final = struct.Struct(">xQ")
"""The NUL byte keeps rows in the order of their keys, because names contain none."""
_TAG_MAX: Final = (1 << 63) - 1


class Row(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The old `value` of a key, or None if the key did not exist.

    The row of a file's inode also has the file's `shadow`, or 0 if none was needed yet. `reach` is the largest size
    of the file in this row and the earlier ones; no snapshot needs the bytes beyond it. If it `is_evicted`, its
    snapshots have lost the file's data, and its own size no longer counts for `reach` (space/evicting.py).
    """

    tag: int
    project: InodeId
    since: int
    value: bytes | None
    reach: int = 0
    shadow: InodeId = InodeId(0)
    is_evicted: bool = False

    @property
    def group(self) -> Group:
        return Group(self.tag, self.project, self.since)


class Group(NamedTuple):
    tag: int
    project: InodeId
    since: int

    @property
    def prefix(self) -> bytes:
        """The prefix of the group's keys in the index. The rows' own keys follow it."""
        return _GROUP.pack(keys.ROW_INDEX, *self)

    def readers(self, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the snapshots that see rows of this group, in the given order."""
        return [one for one in snapshots if self.since < one.generation <= self.tag and one.covers(self.project)]


class Versions(NamedTuple):
    """A key with its rows, oldest first, and its live value."""

    key: bytes
    rows: list[Row]
    live: bytes | None

    def at(self, generation: int) -> bytes | None:
        return next((row.value for row in self.rows if row.tag >= generation), self.live)


_decode: Final = msgspec.msgpack.Decoder(Row).decode


def row_key(key: bytes, tag: int) -> bytes:
    return keys.ROWS + key + _TAG.pack(tag)


def find(txn: ReadTxn, key: bytes, tag: int) -> Row | None:
    data = txn.get(row_key(key, tag))
    return None if data is None else _decode(data)


def scan(txn: ReadTxn, key: bytes, first_tag: int = 0) -> Iterator[Row]:
    """Yield the rows of one key, oldest first."""
    for _, value in txn.scan(row_key(key, first_tag), row_key(key, _TAG_MAX)):
        yield _decode(value)


def scan_range(txn: ReadTxn, start: bytes, end: bytes) -> Iterator[tuple[bytes, Row]]:
    """Yield the rows of the keys in [start, end), with those keys. `end` must be the end of a prefix."""
    for stored, value in txn.scan(keys.ROWS + start, keys.ROWS + end):
        if (key := stored[len(keys.ROWS) : -_TAG.size]) >= start:
            yield key, _decode(value)


def scan_versions(txn: ReadTxn, start: bytes, end: bytes) -> Iterator[Versions]:
    """Yield every key in [start, end) that is live or has rows. `end` must be the end of a prefix."""
    both: Iterator[tuple[bytes, Row | bytes]] = merge(
        scan_range(txn, start, end), txn.scan(start, end), key=itemgetter(0)
    )
    for key, group in groupby(both, itemgetter(0)):
        found = [value for _, value in group]
        yield Versions(
            key, [one for one in found if isinstance(one, Row)], None if isinstance(found[-1], Row) else found[-1]
        )


def add(txn: Txn, key: bytes, row: Row) -> None:
    update(txn, key, row)
    txn.put(row.group.prefix + key, b"")


def update(txn: Txn, key: bytes, row: Row) -> None:
    """Replace a row by one of the same group."""
    txn.put(row_key(key, row.tag), records.encode(row))


def delete(txn: Txn, key: bytes, row: Row) -> None:
    txn.delete(row_key(key, row.tag))
    txn.delete(row.group.prefix + key)
    if key[:1] == keys.INODES:
        quota = keys.deleted_project(InodeId(keys.owner(key)))
        if txn.get(quota) is not None and next(scan(txn, key), None) is None:
            txn.delete(quota)


def exist_from(txn: ReadTxn, generation: int) -> bool:
    """Return whether the tree has changed since this snapshot, which must cover all of it."""
    return next(txn.scan(index_start(generation), prefix_end(keys.ROW_INDEX)), None) is not None


def index_start(tag: int) -> bytes:
    """Return the position in the index at which the rows with this tag begin."""
    return Group(tag, InodeId(0), 0).prefix


class IndexCursor:
    """Walks the index from `position` to the first row with the tag `end_tag`. The walk may jump ahead.

    A later transaction can continue from `position`.
    """

    def __init__(self, txn: ReadTxn, position: bytes, end_tag: int | None = None) -> None:
        self._txn = txn
        self._end = index_start(_TAG_MAX if end_tag is None else end_tag)
        self._scan: Iterator[tuple[bytes, bytes]] | None = None
        self._current = position
        self.position = position

    def advance(self) -> tuple[Group, bytes] | None:
        """Return the group and the key of the next row, or None at the end."""
        if self._scan is None:
            self._scan = self._txn.scan(min(self.position, self._end), self._end)
        if (found := next(self._scan, None)) is None:
            return None
        self._current = found[0]
        self.position = self._current + b"\0"
        return Group(*_GROUP.unpack_from(self._current)[1:]), self._current[_GROUP.size :]

    def skip(self, prefix: bytes = b"") -> None:
        """Skip the keys of the current group up to and including those that start with `prefix`, by default all."""
        self.position, self._scan = prefix_end(self._current[: _GROUP.size] + prefix), None

    def seek(self, key: bytes) -> None:
        """Continue at a later key of the current group."""
        self.position, self._scan = self._current[: _GROUP.size] + key, None

    def repeat(self) -> None:
        """Go back to the current row."""
        self.position, self._scan = self._current, None
