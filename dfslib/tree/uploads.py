"""Unfinished uploads: files without a name that collect parts until the client commits them.

An upload is an orphan that an `su` key keeps from the garbage collector. Its blocks are ordinary blocks, so it is
repaired, survives restarts and failovers, and is freed like any other orphan once the key is gone.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from dfslib.errors import LimitReached, Stale
from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys, records
from dfslib.tree.projects import NO_PROJECT
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.unlink import free_orphan

UPLOADS_MAX: Final = 10_000
"""Unfinished uploads in the cluster. The garbage collector passes over all of them every few seconds."""


class Upload(NamedTuple):
    """Identifies an upload.

    `digest` proves that the caller began it: inode numbers can be guessed, and recur after a restore. An S3
    upload that `is_multipart` is also bound to its key.
    """

    ino: InodeId
    digest: bytes
    is_multipart: bool = False


def begin_upload(
    txn: Txn, digest: bytes, replication: int, now_ns: int, project: InodeId = NO_PROJECT, limit: int = UPLOADS_MAX
) -> Attr:
    """Create an empty upload, whose parts count against the quota of `project`. Raises LimitReached."""
    if next(islice(scan_uploads(txn), limit - 1, None), None) is not None:
        raise LimitReached(f"the cluster has {limit} unfinished uploads: wait until some finish or expire")
    attr = Attr(
        ino=records.next_inode(txn),
        type=FileType.FILE,
        mode=0o600,
        nlink=0,
        atime_ns=now_ns,
        mtime_ns=now_ns,
        ctime_ns=now_ns,
        version=now_ns // 1000,
        replication=replication,
        btime_ns=now_ns,
        project=project,
    )
    records.put_attr(txn, attr)
    records.add_totals(txn, files=1)
    records.put_state(txn, keys.orphan(attr.ino))
    txn.put(keys.upload(attr.ino), records.encode(digest))
    return attr


def get_upload(txn: ReadTxn, upload: Upload) -> Attr:
    """Return the file that holds the parts. Raises Stale if there is no such upload."""
    stored = txn.get(keys.upload(upload.ino))
    attr = records.find_attr(txn, upload.ino)
    if stored is None or attr is None or not hmac.compare_digest(stored, records.encode(upload.digest)):
        raise Stale("no such upload for this path: it has finished, expired or been aborted; start the upload again")
    return attr


def take_upload(txn: Txn, upload: Attr) -> None:
    """Delete an upload but not its extents. The caller must create a file with its number, which adopts them."""
    txn.delete(keys.upload(upload.ino))
    txn.delete(keys.orphan(upload.ino))
    records.delete_attr(txn, upload.ino)
    records.add_totals(txn, files=-1)


def end_upload(txn: Txn, ino: InodeId) -> None:
    """Delete an unfinished upload. If it is too large to free in one transaction, the garbage collector finishes."""
    txn.delete(keys.upload(ino))
    if txn.get(keys.orphan(ino)) is not None and not free_orphan(txn, ino):  # the rest no longer counts
        records.put_attr(txn, replace(records.get_attr(txn, ino), project=NO_PROJECT))


def scan_uploads(txn: ReadTxn) -> Iterator[InodeId]:
    for key, _ in txn.scan(keys.UPLOADS, prefix_end(keys.UPLOADS)):
        yield InodeId(keys.state_id(key))
