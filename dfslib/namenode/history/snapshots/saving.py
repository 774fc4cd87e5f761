"""Saves the values that a transaction has replaced, as far as a snapshot can see them.

It works on the transaction's writes, so no operation knows about snapshots. An inode that was created after the newest
snapshot costs one comparison, and a key that has changed before costs one lookup.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, Extent, FileType, InodeId
from dfslib.namenode.history.snapshots import restored_projects, rows, shadows, table
from dfslib.namenode.history.snapshots.rows import Row
from dfslib.namenode.history.snapshots.table import Newest
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn

_KINDS: Final = frozenset(keys.INODES + keys.DENTRIES + keys.NAMES + keys.XATTRS + keys.CHUNKS)
"""The first bytes of the keys that snapshots read. In each, the inode that owns the key follows."""


def save_old_values(txn: Txn) -> Collection[int]:
    """Save what the snapshots need of everything that the transaction has changed so far.

    Return the changed inodes that are old enough to be in a snapshot.
    """
    if not (newest := table.get_newest(txn)):
        return ()
    last = max(newest.values()).last_inode.to_bytes(8, "big")
    changed: dict[int, list[bytes]] = {}
    for key in txn.writes:
        if key[0] in _KINDS and key[1 : keys.OWNER_END] <= last:
            changed.setdefault(keys.owner(key), []).append(key)
    for ino, written in changed.items():
        _save_inode(txn, InodeId(ino), written, newest)
    return changed


def _save_inode(txn: Txn, ino: InodeId, written: Sequence[bytes], newest: Mapping[InodeId, Newest]) -> None:
    """Save the keys that one inode owns."""
    inode_key = keys.inode(ino)
    old, new = txn.before(inode_key), txn.get(inode_key)
    attr = records.decode_attr(either) if (either := old or new) is not None else None
    if attr is not None and not attr.nlink and new is not None and (named := records.decode_attr(new)).nlink:
        old, attr = None, named  # an upload or O_TMPFILE gets its first name, so no snapshot has it
    project = table.WHOLE_TREE if attr is None else attr.project
    tag, last_inode = table.newest_covering(newest, project)
    if attr is None or ino > last_inode:
        return
    row = last_row(txn, inode_key, tag)
    is_orphan = old is not None and not attr.nlink  # only snapshots from before it lost its last name see it
    if (row is None or row.tag < tag) and not is_orphan and _differs(attr, old, new):
        size = attr.size if old is not None and attr.type is FileType.FILE else 0
        row = Row(tag, project, row.tag if row else 0, old, max(size, row.reach if row else 0))
        rows.add(txn, inode_key, row)
    if (is_orphan and row is None) or (row is not None and row.value is None and row.tag >= tag):  # in no snapshot
        if row is not None and new is None:
            rows.delete(txn, inode_key, row)
        return
    if new is None and project == ino:
        restored_projects.remember(txn, ino)
    pages = [key for key in written if key[:1] == keys.CHUNKS]
    if pages and row is not None and row.reach:
        lost = shadows.lost_ranges(_extents([txn.before(key) for key in pages]), _extents([*map(txn.get, pages)]))
        shadows.save(txn, inode_key, row, lost, attr if new is None else records.decode_attr(new))
    for key in written:
        if key[:1] not in (keys.CHUNKS, keys.INODES):
            _save_key(txn, key, tag, project)


def _save_key(txn: Txn, key: bytes, tag: int, project: InodeId) -> None:
    old, new = txn.before(key), txn.get(key)
    if old == new:
        return
    row = last_row(txn, key)
    if row is None or row.tag < tag:
        rows.add(txn, key, Row(tag, project, row.tag if row else 0, old))
    elif row.value is None and new is None:  # a temporary name leaves nothing behind
        rows.delete(txn, key, row)


def last_row(txn: ReadTxn, key: bytes, likely_tag: int = 0) -> Row | None:
    """Return a key's newest row. Its tag may be that of a deleted snapshot. Earlier tags are read only if needed."""
    row = rows.find(txn, key, likely_tag) if likely_tag else None
    if row is not None and row.tag == table.get_head(txn).generation:
        return row  # no tag is higher, so a key that changes again and again needs no scan
    found = list(rows.scan(txn, key, likely_tag)) or list(rows.scan(txn, key) if likely_tag else ())
    return found[-1] if found else None


def _differs(attr: Attr, old: bytes | None, new: bytes | None) -> bool:
    """Return whether an inode has changed. Reading a tree, or making it a project, must not fill the history."""
    return old is None or new is None or is_modified(attr, records.decode_attr(new))


def is_modified(old: Attr, new: Attr) -> bool:
    """Return whether two states of an inode differ in anything that snapshots keep."""
    return replace(new, atime_ns=old.atime_ns, project=old.project) != old


def _extents(pages: Sequence[bytes | None]) -> list[Extent]:
    found = [extent for page in pages if page is not None for extent in records.decode_page(page)]
    return sorted(found, key=attrgetter("offset"))
