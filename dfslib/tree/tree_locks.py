"""WebDAV's locks. They are stored, because they belong to no session and must outlast gateways and namenodes.

A lock is on an inode. A deep lock on a directory also covers whatever is below it at the moment.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final

import msgspec

from dfslib.model import FIRST_SNAPSHOT_INODE, InodeId
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end


class TreeLock(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """`holder` is the id of the access token that took the lock. `expires_ns` is since the epoch."""

    ino: InodeId
    token: str
    is_exclusive: bool
    is_deep: bool
    holder: str
    owner: bytes
    expires_ns: int


_decode: Final = msgspec.msgpack.Decoder(TreeLock).decode


def put_lock(txn: Txn, lock: TreeLock) -> None:
    txn.put(keys.tree_locks(lock.ino) + lock.token.encode(), records.encode(lock))


def delete_lock(txn: Txn, lock: TreeLock) -> None:
    txn.delete(keys.tree_locks(lock.ino) + lock.token.encode())


def scan_locks(txn: ReadTxn, ino: InodeId | None = None) -> Iterator[TreeLock]:
    """Yield the locks on an inode, or all locks, including those that have expired."""
    prefix = keys.TREE_LOCKS if ino is None else keys.tree_locks(ino)
    return (_decode(data) for _, data in txn.scan(prefix, prefix_end(prefix)))


def has_locks(txn: ReadTxn) -> bool:
    return next(scan_locks(txn), None) is not None


def ancestors(txn: ReadTxn, ino: InodeId) -> set[InodeId]:
    """Return the directories above all names of an inode. One in a snapshot or an export has none."""
    found: set[InodeId] = set()
    waiting = [ino] if ino < FIRST_SNAPSHOT_INODE else []
    while waiting:
        parents = {parent for parent, _ in records.scan_names(txn, waiting.pop())} - found
        found |= parents
        waiting += parents
    return found


def below(txn: ReadTxn, top: InodeId, inodes: Iterable[InodeId]) -> set[InodeId]:
    """Return those of the inodes that have a name anywhere below the directory `top`."""

    @cache
    def is_within(directory: InodeId) -> bool:
        return directory == top or top in ancestors(txn, directory)

    live = (ino for ino in inodes if ino < FIRST_SNAPSHOT_INODE)
    return {ino for ino in live if any(is_within(parent) for parent, _ in records.scan_names(txn, ino))}
