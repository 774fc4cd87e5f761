"""Makes the `.snapshots` directories appear in a transaction, as keys of inodes with numbers of their own (numbers.py).

Lookups, listings, layouts, permission checks and copies therefore work unchanged inside snapshots and versions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from dfslib.model import FILE_SIZE_MAX, SNAPSHOTS, Attr, FileType, InodeId, is_in_snapshot
from dfslib.namenode.history.snapshots import numbers, table
from dfslib.namenode.history.snapshots.numbers import owned_by
from dfslib.namenode.history.snapshots.past import Past, PastFile
from dfslib.namenode.history.snapshots.shown import Shown
from dfslib.namenode.history.snapshots.version_view import VersionView, has_versions_below
from dfslib.tree import keys, records, versions
from dfslib.tree.records import Dentry
from dfslib.tree.transactions.engine import ReadTxn, prefix_end

_KINDS: Final = frozenset(keys.INODES + keys.DENTRIES + keys.NAMES + keys.XATTRS + keys.CHUNKS + keys.PAGE_LISTS)
"""The first bytes of the keys in which an inode number follows."""
_ALIAS: Final = b"\x20"
_EXPORT: Final = b"\x40"
"""The first bytes of numbers.FIRST and FIRST_EXPORT_INODE. Comparing them is the only cost that
this module adds to a request for a live file.
"""
SNAPSHOT_PREFIXES: Final = frozenset(bytes([kind, first]) for kind in _KINDS for first in range(0x10, 0x100))
"""How the keys of the inodes from FIRST_SNAPSHOT_INODE on begin. No client may write them."""
_REFERRER: Final = slice(keys.OWNER_END, keys.OWNER_END + 1)
"""The first byte of the inode number in an `r` key."""


def is_evicted(txn: ReadTxn, number: InodeId) -> bool:
    """Return whether a number belongs to a file in `.snapshots` whose data was deleted to free space."""
    slot, _, ino = numbers.split(number)
    if not is_in_snapshot(number):
        return False
    if not slot:
        return (version := versions.find(txn, ino)) is not None and versions.has_lost_data(txn, version)
    snapshot = table.find_in_slot(txn, slot)
    return snapshot is not None and Past(txn, snapshot).is_evicted(ino)


class SnapshotView:
    """A `ReadTxn` that adds the `.snapshots` directories to another."""

    def __init__(self, txn: ReadTxn, has_entry: bool = True) -> None:
        """Without `has_entry`, no directory has the entry `.snapshots`, but what is below it can be read by number."""
        self.number: Final = txn.number
        self._read = txn
        self._has_entry = has_entry
        self._aliases: _Aliases | None = None

    def get(self, key: bytes) -> bytes | None:
        value = self._read.get(key)
        if value is None and key[0] in _KINDS:
            if _ALIAS <= key[1:2] < _EXPORT:
                return self._snapshots().get(key)
            if key[keys.OWNER_END :] == SNAPSHOTS and key[:1] == keys.DENTRIES and self._has_entry:
                return self._snapshots().entry(keys.parent_of(key))
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        if _ALIAS <= start[1:2] < _EXPORT and start[0] in _KINDS:
            return self._snapshots().scan(start, end)
        if start[:1] == keys.REFERENCES and _ALIAS <= start[_REFERRER] < _EXPORT:
            return self._snapshots().references(start)
        return self._read.scan(start, end)

    @property
    def versions(self) -> VersionView:
        return self._snapshots().versions

    def _snapshots(self) -> _Aliases:
        if self._aliases is None:
            self._aliases = _Aliases(self._read)
        return self._aliases


class _Aliases:
    """Computes the keys of the inodes in `.snapshots` directories, for one transaction."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn
        self._pasts: dict[int, Past | None] = {}
        self._attrs: dict[int, Attr | None] = {}
        self._shown: dict[InodeId, Shown] = {}
        self._file: tuple[int, PastFile] | None = None
        self.versions: Final = VersionView(txn, lambda ino: self.entry(ino) is not None)

    def entry(self, ino: InodeId) -> bytes | None:
        """Return the entry `.snapshots` of a live directory.

        A directory without history has none, so that programs can create a tree with that name in it.
        """
        number = numbers.join(0, 0, ino)
        if ino != numbers.split(ino).ino or (attr := self._attr(number)) is None:
            return None
        head = table.get_head(self._txn)
        is_old = head.generation and attr.btime_ns <= head.taken_ns  # by the clock of the mount that created it
        if is_old or has_versions_below(self._txn, ino) or any(map(self._shown_in(ino).has, table.read_all(self._txn))):
            return records.encode(Dentry(number, FileType.DIRECTORY))
        return None

    def get(self, key: bytes) -> bytes | None:
        kind, number, rest = key[:1], keys.owner(key), key[keys.OWNER_END :]
        slot, level, ino = numbers.split(number)
        if level and not slot:
            return self.versions.get(key)
        if (attr := self._attr(number)) is None:
            return None
        if kind == keys.INODES:
            return records.encode(attr)
        if (past := self._past(slot)) is None:
            if kind != keys.DENTRIES:
                return None
            found = self._shown_in(ino).find(rest)
            return self.versions.entry(ino, rest) if found is None else _top_entry(found, ino)
        if kind in (keys.CHUNKS, keys.PAGE_LISTS) and past.is_unchanged(ino):
            return self._txn.get(owned_by(ino, key))
        if kind == keys.CHUNKS:
            page = self._content(past, attr).page(keys.page_start(key))
            return records.encode(page) if page else None
        if kind == keys.PAGE_LISTS:
            offsets = self._content(past, attr).offsets(keys.chunk_named(key)[1])[1:]
            return records.encode(offsets) if offsets else None
        value = past.get(owned_by(ino, key))
        return _child_entry(slot, level, value) if value is not None and kind == keys.DENTRIES else value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan keys of one inode. `m` keys keep the live numbers of their directories, and need no `level`."""
        kind, number = start[:1], keys.owner(start)
        slot, level, ino = numbers.split(number)
        past, whole = self._past(slot), prefix_end(start[: keys.OWNER_END])
        if level and not slot:
            yield from self.versions.scan(start, end)
        elif kind == keys.NAMES and not slot:  # the name of a removed directory
            if (removed := versions.find(self._txn, ino)) is not None:
                yield keys.name(InodeId(number), removed.parent, removed.name), b""
        elif kind == keys.NAMES:
            found = past.scan(owned_by(ino, start), prefix_end(keys.names(ino))) if past else ()
            yield from ((owned_by(number, key), value) for key, value in found)
        elif (attr := self._attr(number)) is None:
            return
        elif past is None:
            labelled = self._shown_in(ino).labelled(table.read_all(self._txn)) if kind == keys.DENTRIES else {}
            entries = ((keys.dentry(attr.ino, label), _top_entry(one, ino)) for label, one in labelled.items())
            yield from sorted(entry for entry in entries if start <= entry[0] < end)
        elif kind == keys.CHUNKS and past.is_unchanged(ino):
            live_end = owned_by(ino, end) if end < whole else prefix_end(keys.chunks(ino))
            yield from ((owned_by(number, key), value) for key, value in self._txn.scan(owned_by(ino, start), live_end))
        elif kind == keys.CHUNKS:
            first = keys.page_start(start) if len(start) > keys.OWNER_END else 0
            for at, page in self._content(past, attr).scan(
                first, keys.page_start(end) if end < whole else FILE_SIZE_MAX
            ):
                yield keys.page(attr.ino, at), records.encode(page)
        else:
            for key, value in past.scan(owned_by(ino, start), prefix_end(owned_by(ino, start[: keys.OWNER_END]))):
                yield owned_by(number, key), _child_entry(slot, level, value) if kind == keys.DENTRIES else value

    def references(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Scan the `r` keys of one block and file. The result may include pages that do not use the block."""
        block, (number, _) = keys.last_number(start[: keys.OWNER_END]), keys.reference_target(start)
        slot, level, _ = numbers.split(number)
        if level and not slot:
            yield from self.versions.references(block, number)
        elif (attr := self._attr(number)) is not None and (past := self._past(slot)) is not None:
            for at in self._content(past, attr).pages_using(block):
                yield keys.reference(block, number, at), b""

    def _past(self, slot: int) -> Past | None:
        if slot not in self._pasts:
            snapshot = table.find_in_slot(self._txn, slot) if slot else None
            self._pasts[slot] = None if snapshot is None else Past(self._txn, snapshot)
        return self._pasts[slot]

    def _shown_in(self, ino: InodeId) -> Shown:
        if ino not in self._shown:
            self._shown[ino] = Shown(self._txn, records.get_directory(self._txn, ino))
        return self._shown[ino]

    def _content(self, past: Past, attr: Attr) -> PastFile:
        if self._file is None or self._file[0] != attr.ino:
            self._file = attr.ino, past.file(numbers.split(attr.ino).ino, attr.size)
        return self._file[1]

    def _attr(self, number: int) -> Attr | None:
        if number not in self._attrs:
            self._attrs[number] = self._find_attr(InodeId(number))
        return self._attrs[number]

    def _find_attr(self, number: InodeId) -> Attr | None:
        """Return the attributes for a number, which a client may have made up."""
        slot, level, ino = numbers.split(number)
        if not slot:
            return None if level else self._snapshots_attr(number, ino)
        if (past := self._past(slot)) is None or (attr := records.find_attr(past, ino)) is None:
            return None
        if not attr.nlink or not past.snapshot.covers(attr.project):
            return None
        if not attr.is_dir:
            return None if level else replace(attr, ino=number)
        if level:
            return replace(attr, ino=number, parent=numbers.join(slot, level - 1, attr.parent))
        parent = numbers.join(0, 0, ino)
        is_shown = self._attr(parent) is not None and self._shown_in(ino).has(past.snapshot)
        return replace(attr, ino=number, parent=parent) if is_shown else None

    def _snapshots_attr(self, number: InodeId, ino: InodeId) -> Attr | None:
        """Return the attributes of a `.snapshots` directory. Only those who may list its parent may enter it."""
        live = records.find_attr(self._txn, ino)
        if live is None or not live.is_dir or self._txn.get(keys.export(ino)) is not None:
            return None
        readable, time_ns = live.mode & live.mode << 2 & 0o444, table.get_head(self._txn).taken_ns
        return replace(
            live, ino=number, parent=ino, mode=readable | readable >> 2, nlink=1, mtime_ns=time_ns, ctime_ns=time_ns,
            default_acl=b"",
        )  # fmt: skip


def _top_entry(snapshot: table.Snapshot, directory: InodeId) -> bytes:
    return records.encode(Dentry(numbers.join(snapshot.slot, 0, directory), FileType.DIRECTORY))


def _child_entry(slot: int, level: int, value: bytes) -> bytes:
    dentry = records.decode_dentry(value)
    below = level + 1 if dentry.type is FileType.DIRECTORY else 0
    return records.encode(Dentry(numbers.join(slot, below, dentry.ino), dentry.type))
