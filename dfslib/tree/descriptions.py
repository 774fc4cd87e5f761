"""What S3 records about an object, stored in extended attributes so that snapshots and backups include it.

The ETag and checksums hold only for the version of the inode that they were computed for. A move or a restore
carries them over. Headers and tags also survive any copy that keeps the size and modification time. A mount can write
anything to these attributes, so a malformed one counts as absent.
"""

from __future__ import annotations

from hashlib import md5
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.objects import Description, PartList
from dfslib.wire.undecodable import UNDECODABLE

OBJECT: Final = b"user.dfs.object"
"""The description, as JSON. A directory that has one was created as a key that ends in a slash."""
PARTS: Final = b"user.dfs.parts"
PUBLIC: Final = b"trusted.dfs.public"
"""`BUCKET/KEY`, if the object has the ACL `public-read` under that name. Only root can write it on a mount."""
IMPLICIT: Final = b"user.dfs.implicit"
"""Marks a directory that is only a prefix, and so is no object even while it is empty (prefixes.py)."""
EMPTY_ETAG: Final = md5(usedforsecurity=False).hexdigest()
_VALUE_MAX: Final = 64 << 10


class _Stored(msgspec.Struct, frozen=True):
    ino: InodeId
    version: int
    size: int
    mtime_ns: int
    s3: Description
    btime_ns: int = 0
    """The inode's birth time, or 0 if not recorded. A copy in another cluster may have the same number and version."""

    def is_of(self, attr: Attr) -> bool:
        return (self.ino, self.version) == (attr.ino, attr.version) and self.btime_ns in (0, attr.btime_ns)


_decode: Final = msgspec.json.Decoder(_Stored).decode
_decode_parts: Final = msgspec.msgpack.Decoder(PartList).decode


def is_object(txn: ReadTxn, attr: Attr) -> bool:
    """Return whether an inode is an object. A directory is one if a PUT created it by name, or if it is empty and no
    mere prefix.
    """
    if not attr.is_dir:
        return attr.type is FileType.FILE
    return is_marker(txn, attr.ino) or (
        txn.get(keys.xattr(attr.ino, IMPLICIT)) is None and records.is_empty(txn, attr.ino)
    )


def is_marker(txn: ReadTxn, directory: InodeId) -> bool:
    return txn.get(keys.xattr(directory, OBJECT)) is not None


def derived_etag(attr: Attr) -> str:
    """Return the ETag of a file whose MD5 is not known. Clients would take one without a suffix for an MD5."""
    if attr.is_dir:
        return EMPTY_ETAG
    return md5(b"%d-%d" % (attr.ino, attr.version), usedforsecurity=False).hexdigest() + "-1"


def _parse(data: bytes | None) -> _Stored | None:
    try:
        return None if data is None else _decode(data)
    except UNDECODABLE:
        return None


def is_described(txn: ReadTxn, attr: Attr) -> bool:
    """Return whether an inode has a stored description that holds for its present content."""
    stored = _parse(txn.get(keys.xattr(attr.ino, OBJECT)))
    return stored is not None and (attr.is_dir or stored.is_of(attr))


def describe(txn: ReadTxn, attr: Attr) -> Description:
    stored = _parse(txn.get(keys.xattr(attr.ino, OBJECT)))
    if stored is not None and (attr.is_dir or stored.is_of(attr)):
        return stored.s3
    if stored is not None and (stored.size, stored.mtime_ns) == (attr.size, attr.mtime_ns):
        return Description(derived_etag(attr), headers=stored.s3.headers, tags=stored.s3.tags)
    return Description(derived_etag(attr))


def encode_description(attr: Attr, description: Description) -> bytes:
    """Return the value of the attribute OBJECT for this version of an inode."""
    return msgspec.json.encode(_Stored(attr.ino, attr.version, attr.size, attr.mtime_ns, description, attr.btime_ns))


def move_description(txn: Txn, source: Attr, copy: Attr) -> None:
    """Keep the ETag and checksums of a file valid for the inode to which it has moved."""
    if (description := describe(txn, source)).etag != derived_etag(source):
        put_description(txn, copy, description, None)


def carry_description(xattrs: dict[bytes, bytes], original: Attr, copy: Attr) -> dict[bytes, bytes]:
    """Return the extended attributes of `original` as a copy with the same content needs them to keep the ETag."""
    stored = _parse(xattrs.get(OBJECT))
    if stored is None or not stored.is_of(original) or original.is_dir:
        return xattrs
    return xattrs | {OBJECT: encode_description(replace(copy, mtime_ns=original.mtime_ns), stored.s3)}


def find_parts(txn: ReadTxn, attr: Attr, description: Description) -> PartList | None:
    """Return the parts of an object that a multipart upload made, and None for any other."""
    data = txn.get(keys.xattr(attr.ino, PARTS)) if description.upload else None
    try:
        parts = None if data is None else _decode_parts(data)
    except UNDECODABLE:
        return None
    is_valid = parts is not None and sum(parts.sizes) == attr.size and len(parts.checksums) in (0, len(parts.sizes))
    return parts if is_valid else None


def put_description(txn: Txn, attr: Attr, description: Description, parts: PartList | None) -> None:
    """Describe a file that has just been written."""
    txn.put(keys.xattr(attr.ino, OBJECT), encode_description(attr, description))
    if parts is not None:
        data = records.encode(parts)
        txn.put(keys.xattr(attr.ino, PARTS), data if len(data) <= _VALUE_MAX else records.encode(PartList(parts.sizes)))
