"""Checks the invariants of history that keys.py lists, for fsck and for tests. It only reads."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter

from dfslib.model import FIRST_SNAPSHOT_INODE, ROOT, FileType, InodeId
from dfslib.namenode.history.snapshots import rows, shadows, table
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.rows import Group, Row
from dfslib.namenode.history.snapshots.table import Snapshot
from dfslib.tree import keys, lock_clock, records
from dfslib.tree.fsck.check import check as check_tree
from dfslib.tree.fsck.problem import Problem
from dfslib.tree.transactions.engine import ReadTxn, prefix_end


def check(txn: ReadTxn) -> Iterator[Problem]:
    """Yield every violated invariant of the live tree, the blocks and the history.

    The history takes a few lookups per row, and a set entry per shadow file.
    """
    yield from check_tree(txn)
    snapshots = table.read_all(txn)
    yield from _check_table(txn, snapshots)
    owned = {InodeId(keys.last_number(key)) for key, _ in _all(txn, keys.PURGED)}
    yield from _check_rows(txn, snapshots, owned)
    yield from _check_shadows(txn, owned)
    for key, _ in _all(txn, keys.DELETED_PROJECTS):
        if next(rows.scan(txn, keys.inode(ino := InodeId(keys.state_id(key)))), None) is None:
            yield Problem("the quota of a deleted project is kept, but history lacks its directory", ino)


def _all(txn: ReadTxn, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    return txn.scan(prefix, prefix_end(prefix))


def _check_table(txn: ReadTxn, snapshots: list[Snapshot]) -> Iterator[Problem]:
    head = table.get_head(txn)
    if head.snapshots != len(snapshots) or any(one.generation > head.generation for one in snapshots):
        yield Problem(f"the counters of history, {head}, do not match the {len(snapshots)} snapshots")
    if table.get_newest(txn) != table.find_newest(snapshots):
        yield Problem("the list of the newest snapshots is wrong")
    if {key for key, _ in _all(txn, keys.SNAPSHOT_NAMES)} != {
        keys.snapshot_name(one.name, one.slot) for one in snapshots
    }:
        yield Problem("the index of snapshot names does not match the snapshots")
    for one in snapshots:
        if table.find(txn, one.generation) != one:
            yield Problem(f"snapshot {one.generation} is in the wrong slot")
        if one.lock_end_ns > lock_clock.read(txn).until_ns:
            yield Problem(f"the clock of locks stops before the lock of snapshot {one.generation} ends")
        for ino in {one.root, one.project or ROOT}:
            if (root := records.find_attr(Past(txn, one), ino)) is None or not root.is_dir:
                yield Problem(f"snapshot {one.generation} lacks its directory", ino)


def _check_rows(txn: ReadTxn, snapshots: Sequence[Snapshot], owned: set[InodeId]) -> Iterator[Problem]:
    """Check each key's rows, and add their shadows to `owned`."""
    unfreed = min((keys.last_number(key) for key, _ in _all(txn, keys.UNFREED)), default=keys.MAX_ID)
    newest_reader: dict[Group, Snapshot | None] = {}
    count = 0
    for key, found in groupby(rows.scan_range(txn, b"", b"\xff"), itemgetter(0)):
        ino, previous = InodeId(keys.owner(key)), None
        for _, row in found:
            count += 1
            if row.group not in newest_reader:
                newest_reader[row.group] = next(reversed(row.group.readers(snapshots)), None)
            reader = newest_reader[row.group]
            if txn.get(row.group.prefix + key) is None or rows.find(txn, key, row.tag) != row:
                yield Problem(f"the row {row.tag} of {key!r} is not indexed, or is stored under another tag", ino)
            if not (previous.tag if previous else 0) <= row.since < row.tag:
                yield Problem(f"the row {row.tag} of {key!r} overlaps the previous one", ino)
            if reader is not None and ino <= reader.last_inode:
                yield from _check_value(Past(txn, reader), key, row)
            elif row.tag < unfreed:
                yield Problem(f"no snapshot needs the row {row.tag} of {key!r}", ino)
            if row.shadow in owned:
                yield Problem("a shadow file belongs to two rows", row.shadow)
            if row.shadow:
                owned.add(row.shadow)
            previous = row
    if count != (indexed := sum(1 for _ in _all(txn, keys.ROW_INDEX))):
        yield Problem(f"history has {count} rows, but its index lists {indexed}")


def _check_value(past: Past, key: bytes, row: Row) -> Iterator[Problem]:
    """Check a row's value in the newest snapshot that sees it."""
    if row.value is None:
        return
    ino, where = InodeId(keys.owner(key)), f"in snapshot {past.snapshot.generation}"
    if row.is_evicted and not past.snapshot.incomplete:
        yield Problem(f"file has lost its data {where}, which is not marked as incomplete", ino)
    if key[:1] == keys.DENTRIES and records.find_attr(past, ino) is not None:
        dentry = records.decode_dentry(row.value)
        if (attr := records.find_attr(past, dentry.ino)) is None or attr.type is not dentry.type:
            yield Problem(f"entry {keys.name_of(key)!r} of inode {ino} has no matching inode {where}", dentry.ino)
    elif (
        key[:1] == keys.INODES and not row.is_evicted and (attr := records.decode_attr(row.value)).type is FileType.FILE
    ):
        covered = sum(extent.length for _, page in past.file(ino, attr.size).scan(0, attr.size) for extent in page)
        if covered != attr.allocated or attr.size > row.reach:
            yield Problem(f"file has {attr.allocated} allocated bytes, but extents of {covered} {where}", ino)


def _check_shadows(txn: ReadTxn, owned: set[InodeId]) -> Iterator[Problem]:
    head, held = table.get_head(txn), 0
    for key, _ in _all(txn, keys.HOLES):
        if keys.owner(key) not in owned:
            yield Problem("a hole belongs to a missing shadow file", InodeId(keys.owner(key)))
    for shadow in shadows.scan_all(txn):
        held += shadow.allocated
        if shadow.ino not in owned or shadow.ino >= FIRST_SNAPSHOT_INODE + head.shadows:
            yield Problem("a shadow file belongs to no row, or its number was not allocated", shadow.ino)
        owned.discard(shadow.ino)
    yield from (Problem("the shadow file of a row is missing", ino) for ino in sorted(owned))
    if held != head.held_bytes:
        yield Problem(f"history records {head.held_bytes} held bytes, but its shadow files have {held}")
