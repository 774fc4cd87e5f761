"""The tables that refer to inodes from outside the tree. A new table of that kind belongs in this file.

| table | refers to | when the file is replaced | when the directory is removed |
|---|---|---|---|
| WebDAV locks (`sw`) | any inode | `move_references` | they expire |
| share links of a file (`M`) | a name and its file | they follow the name (shared_names.py) | they end |
| immutable files, uploads, orphans, queues | a file | it is refused, or they stay with the old inode | |
| `_KEYED` and `_SCANNED` below | a directory | | the record is lost, or is ignored from then on |
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, InodeId
from dfslib.namenode.history.snapshots import table
from dfslib.tree import buckets, keys
from dfslib.tree.shares import scan_shares
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.tree_locks import delete_lock, put_lock, scan_locks
from dfslib.tree.volumes import scan_uses
from dfslib.wire.shares import ShareKind

_KEYED: Final[Mapping[str, Callable[[InodeId], bytes]]] = {
    "a project": keys.project,
    "an export": keys.export,
    "a snapshot schedule": keys.schedule,
    "an erasure coding policy": keys.erasure_policy,
    "bucket settings": keys.bucket_settings,
}
"""The tables whose key is the directory, by what a message calls their records."""
_SCANNED: Final[Mapping[str, Callable[[ReadTxn], Iterable[InodeId]]]] = {
    "a bucket name": lambda txn: (ino for _, ino in buckets.scan_links(txn)),
    "a mounted volume": lambda txn: (use.site.directory for use in scan_uses(txn) if not use.site.rest),
    "snapshots": lambda txn: (one.root for one in table.read_all(txn)),
    "a share link": lambda txn: (one.ino for one in scan_shares(txn) if one.kind is not ShareKind.FILE),
}
"""The tables that name the directory in their values."""


class DirectoryRecords:
    """Finds the records that refer to directories, in one transaction."""

    def __init__(self, txn: ReadTxn) -> None:
        self._txn = txn

    def find(self, directory: InodeId) -> str | None:
        """Return the name of a record that would be lost with the directory, or None."""
        keyed = (what for what, key in _KEYED.items() if self._txn.get(key(directory)) is not None)
        return next(keyed, None) or self._scanned.get(directory)

    @cached_property
    def _scanned(self) -> dict[InodeId, str]:
        return {ino: what for what, scan in _SCANNED.items() for ino in scan(self._txn)}


def move_references(txn: Txn, old: Attr, new: Attr) -> None:
    """Make what refers to a file refer to the inode that has replaced it."""
    for lock in list(scan_locks(txn, old.ino)):
        delete_lock(txn, lock)
        put_lock(txn, replace(lock, ino=new.ino))
