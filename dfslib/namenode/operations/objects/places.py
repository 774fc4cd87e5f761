"""Resolves a bucket and key to a place in the tree. For a path from the root, the root stands in for the bucket.

No symbolic link is followed and `.snapshots` is never entered. So an object's path is that of its bucket followed by
the segments of its key, and a scope can be checked by comparing paths.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from dfslib.errors import InvalidArgument, NameTooLong, NoSuchBucket
from dfslib.model import NAME_MAX, ROOT, Attr
from dfslib.tree import records
from dfslib.tree.buckets import BUCKETS, Bucket, find_bucket
from dfslib.tree.exports import require_entries
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.objects import Name

Path = tuple[bytes, ...]


class Confined:
    """An operation or query that can state everything that it touches, for the check of a token's scope."""

    __slots__ = ()

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        """Return the paths from the root at or below which it reads or changes anything."""
        raise NotImplementedError


class Place(NamedTuple):
    """A resolved key.

    `found` holds the bucket's directory, and then the inode of each of the key's segments as far as they exist. Only
    the last one may be something other than a directory. `is_dir` says that the key is empty or ends in a slash.
    """

    bucket: Bucket
    names: list[bytes]
    is_dir: bool
    found: list[Attr]

    @property
    def path(self) -> bytes:
        return b"/".join((b"", *self.bucket.path, *self.names))

    @property
    def attr(self) -> Attr | None:
        """The inode at the key's path, whatever its type."""
        return self.found[-1] if len(self.found) > len(self.names) else None


def split_key(key: bytes) -> list[bytes]:
    """Return a key's segments. Raises InvalidArgument or NameTooLong if they cannot be file names."""
    names = key.removesuffix(b"/").split(b"/") if key else []
    for name in names:
        if name in (b"", b".", b"..") or b"\0" in name:
            raise InvalidArgument("a key is a path, so it cannot contain NUL or a segment that is empty, '.' or '..'")
        if len(name) > NAME_MAX:
            raise NameTooLong(f"a key is a path, so each segment between slashes can have at most {NAME_MAX} bytes")
    return names


def directory_of(prefix: Name) -> Name:
    """Return the deepest directory that holds all keys with this prefix."""
    return Name(prefix.bucket, prefix.key[: prefix.key.rfind(b"/") + 1])


def path_of(txn: ReadTxn, name: Name) -> Path:
    """Return the path that an object has or would have, even if the key is invalid or the bucket is missing."""
    top: Path = ()
    if not name.is_from_root:
        bucket = find_bucket(txn, name.bucket)
        top = (BUCKETS, name.bucket.encode()) if bucket is None else bucket.path
    return (*top, *name.key.removesuffix(b"/").split(b"/")) if name.key else top


def get_bucket(txn: ReadTxn, name: str) -> Bucket:
    """Return a bucket. Raises NoSuchBucket, and AccessDenied if `txn` is the view of a user who cannot reach it."""
    bucket = find_bucket(txn, name)
    if bucket is None:
        raise NoSuchBucket("the bucket does not exist")
    if bucket.is_linked:
        _descend(txn, records.get_attr(txn, ROOT), bucket.path)  # a view checks each lookup
    return bucket


def locate(txn: ReadTxn, name: Name) -> Place:
    """Resolve a key as far as it exists. Raises NoSuchBucket, Exported, and the errors of `split_key`."""
    bucket = Bucket("", records.get_attr(txn, ROOT), (), False) if name.is_from_root else get_bucket(txn, name.bucket)
    names = split_key(name.key)
    return Place(bucket, names, name.key[-1:] in (b"", b"/"), _descend(txn, bucket.attr, names))


def _descend(txn: ReadTxn, top: Attr, names: Sequence[bytes]) -> list[Attr]:
    found = [top]
    for name in names:
        if not found[-1].is_dir:
            break
        if (dentry := records.get_stored_dentry(txn, found[-1].ino, name)) is None:
            require_entries(txn, found[-1].ino)
            break
        found.append(records.named_attr(txn, dentry.ino))
    return found
