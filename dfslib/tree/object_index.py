"""The versions of the keys in versioned S3 buckets, by bucket and key, because prefix directories come and go.

A key's newest entry is either its file in the tree, or a delete marker if it has none. Each older entry is a marker, or
a permanent version (versions.py). A file whose key has no entry is the null version, so enabling versioning visits no
file. A key that ends in a slash is a directory, and has no versions.

An S3 key can be longer than a key of the store. So it is cut into pieces, and the index is a trie: the entries are
stored under the last piece, and each earlier piece leads to a node of its own.

This module stores and finds entries. object_versions.py decides which are made.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec

from dfslib.model import PATH_MAX, ROOT, Attr, InodeId
from dfslib.tree import keys, records
from dfslib.tree.lifecycle_queue import note_version
from dfslib.tree.object_lock import require_unlocked
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.wire.bucket_config import Versioning
from dfslib.wire.objects import NULL_VERSION

NO_BUCKET: Final = InodeId(0)
MARKER: Final = InodeId(0)
_PIECE_BYTES: Final = 400
_TIME_BYTES: Final = 8
_GENERATED: Final = re.compile(r"[0-7][0-9a-f]{31}", re.ASCII)


class ObjectKey(NamedTuple):
    """A key in the bucket with this directory."""

    bucket: InodeId
    key: bytes


class ObjectVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a key.

    `time_ns` is when it was made, and is greater than that of the key's earlier versions.
    `ino` is the file in the tree, the inode of a permanent version, or MARKER.
    `ended_ns` is when a newer version was made, or 0 while there is none.
    `is_draft` is set if the file is written in place, so that this content may be an intermediate state.
    """

    id: str
    time_ns: int
    ino: InodeId
    ended_ns: int = 0
    is_draft: bool = False

    @property
    def is_marker(self) -> bool:
        return self.ino == MARKER


_decode: Final = msgspec.msgpack.Decoder(ObjectVersion).decode
_decode_int: Final = msgspec.msgpack.Decoder(int).decode


def any_versioned(txn: ReadTxn) -> bool:
    return txn.get(keys.VERSIONED) is not None


def status(txn: ReadTxn, directory: InodeId) -> Versioning | None:
    """Return the versioning of the bucket with this directory, or None if it has never been enabled."""
    data = txn.get(keys.versioned(directory))
    return None if data is None else Versioning(data.decode())


def set_status(txn: Txn, directory: InodeId, new: Versioning | None) -> None:
    """Index the versioning in a bucket's settings (buckets.py). The mounts then lose their exclusive leases in it."""
    if new is status(txn, directory):
        return
    if new is not None:
        txn.put(keys.VERSIONED, b"")
        txn.put(keys.versioned(directory), new.encode())
        return
    txn.delete(keys.versioned(directory))
    if next(scan_versioned(txn), None) is None:
        txn.delete(keys.VERSIONED)


def scan_versioned(txn: ReadTxn) -> Iterator[InodeId]:
    """Yield the directories of all versioned buckets."""
    for key, _ in txn.scan(keys.versioned(NO_BUCKET), prefix_end(keys.VERSIONED)):
        yield InodeId(keys.state_id(key))


def enclosing(txn: ReadTxn, directory: InodeId) -> InodeId:
    """Return the versioned bucket that is this directory or holds it, or NO_BUCKET."""
    if txn.get(keys.VERSIONED) is None:
        return NO_BUCKET
    while txn.get(keys.versioned(directory)) is None:
        if directory == ROOT or (data := txn.get(keys.inode(directory))) is None:
            return NO_BUCKET
        directory = records.decode_attr(data).parent
    return directory


def locate(txn: ReadTxn, directory: InodeId) -> ObjectKey | None:
    """Return the versioned bucket of a directory and the prefix of its keys, or None if it is in none."""
    if not (bucket := enclosing(txn, directory)):
        return None
    prefix = b""
    while directory != bucket:
        if len(prefix) >= PATH_MAX or (place := next(records.scan_names(txn, directory), None)) is None:
            return None
        directory, prefix = place[0], place[1] + b"/" + prefix
    return ObjectKey(bucket, prefix)


def new_id(time_ns: int, unique: bytes) -> str:
    """Return the id of a version. It holds the time, so it gives a position even after the version has been deleted."""
    return f"{time_ns:016x}{blake2b(unique, digest_size=8).hexdigest()}"


def time_in(version_id: str) -> int | None:
    """Return the time in an id that has the form of `new_id`."""
    return int(version_id[:16], 16) if _GENERATED.fullmatch(version_id) else None


def _branches(key: ObjectKey) -> list[bytes]:
    """Return the store's key for each piece of a key, without the suffix that says what follows."""
    bucket, name = key
    return [
        keys.object_node(bucket, name[:at]) + name[at : at + _PIECE_BYTES] for at in range(0, len(name), _PIECE_BYTES)
    ]


def _prefix(key: ObjectKey) -> bytes:
    at = (len(key.key) - 1) // _PIECE_BYTES * _PIECE_BYTES
    return keys.object_node(key.bucket, key.key[:at]) + key.key[at:] + b"\0"


def _stored_key(key: ObjectKey, time_ns: int) -> bytes:
    return _prefix(key) + (keys.MAX_ID - time_ns).to_bytes(_TIME_BYTES, "big")


def scan_key(txn: ReadTxn, key: ObjectKey, before_ns: int | None = None) -> Iterator[ObjectVersion]:
    """Yield a key's entries, newest first, or only those that are older than `before_ns`."""
    prefix = _prefix(key)
    start = prefix if before_ns is None else _stored_key(key, before_ns) + b"\0"
    for _, data in txn.scan(start, prefix[:-1] + b"\1"):
        yield _decode(data)


def newest(txn: ReadTxn, key: ObjectKey) -> ObjectVersion | None:
    return next(scan_key(txn, key), None)


def current(txn: ReadTxn, key: ObjectKey, file: Attr) -> ObjectVersion:
    """Return the version of the file that has this key in the tree."""
    return newest(txn, key) or ObjectVersion(NULL_VERSION, max(0, min(file.mtime_ns, file.ctime_ns)), file.ino)


def at(txn: ReadTxn, key: ObjectKey, time_ns: int) -> ObjectVersion | None:
    data = txn.get(_stored_key(key, time_ns))
    return None if data is None else _decode(data)


def find(txn: ReadTxn, key: ObjectKey, version_id: str) -> ObjectVersion | None:
    """Return the entry with this id. A null version that is the key's only one may have no entry: see `current`."""
    time_ns = time_in(version_id)
    if time_ns is not None and (found := at(txn, key, time_ns)) is not None and found.id == version_id:
        return found
    data = txn.get(keys.object_id(*key, version_id))
    return None if data is None else at(txn, key, _decode_int(data))


def scan_bucket(txn: ReadTxn, bucket: InodeId, start: bytes = b"") -> Iterator[tuple[bytes, ObjectVersion]]:
    """Yield a bucket's keys from `start` on, in order, each with every one of its entries, newest first."""
    before_nul, nul, _ = start.partition(b"\0")  # no key has one
    return _scan_node(txn, bucket, b"", before_nul + b"\1" if nul else start)


def _scan_node(txn: ReadTxn, bucket: InodeId, above: bytes, start: bytes) -> Iterator[tuple[bytes, ObjectVersion]]:
    node = keys.object_node(bucket, above)
    first = start if len(start) <= _PIECE_BYTES else start[:_PIECE_BYTES] + b"\1"
    for stored, data in txn.scan(node + first, prefix_end(node)):
        if data:
            yield above + stored[len(node) : -_TIME_BYTES - 1], _decode(data)
        else:
            piece = bytes(stored[len(node) : -1])
            yield from _scan_node(txn, bucket, above + piece, start[_PIECE_BYTES:] if start.startswith(piece) else b"")


def has_versions(txn: ReadTxn, bucket: InodeId) -> bool:
    return next(scan_bucket(txn, bucket), None) is not None


def put(txn: Txn, key: ObjectKey, version: ObjectVersion) -> None:
    """Add an entry, or update the one with the same time and id."""
    txn.put(_stored_key(key, version.time_ns), records.encode(version))
    note_version(txn, *key, version.time_ns)
    if time_in(version.id) != version.time_ns:
        txn.put(keys.object_id(*key, version.id), records.encode(version.time_ns))
    if len(key.key) > _PIECE_BYTES:
        for branch in _branches(key)[:-1]:
            txn.put(branch + b"\1", b"")


def destroy(txn: Txn, key: ObjectKey, version: ObjectVersion) -> None:
    """End a version for good. Every version ends here, even one without an entry. The caller disposes of its file.

    Raises NotPermitted or AccessDenied if it is locked.
    """
    if not version.is_marker:
        require_unlocked(txn, records.named_attr(txn, version.ino))
    txn.delete(_stored_key(key, version.time_ns))
    note_version(txn, *key, version.time_ns)
    if time_in(version.id) != version.time_ns:
        txn.delete(keys.object_id(*key, version.id))
    for depth, branch in reversed(list(enumerate(_branches(key)[:-1], 1))):
        node = keys.object_node(key.bucket, key.key[: depth * _PIECE_BYTES])
        if next(txn.scan(node, prefix_end(node)), None) is not None:
            break
        txn.delete(branch + b"\1")


# What noncurrent versions add to the quotas


def get_charge(txn: ReadTxn, bucket: InodeId, project: InodeId) -> int:
    """Return the bytes in a bucket's noncurrent versions whose files had this project id."""
    data = txn.get(keys.object_charge(bucket, project))
    return 0 if data is None else _decode_int(data)


def add_charge(txn: Txn, bucket: InodeId, project: InodeId, size_bytes: int) -> None:
    if total := get_charge(txn, bucket, project) + size_bytes:
        records.put_state(txn, keys.object_charge(bucket, project), total)
    elif size_bytes:
        txn.delete(keys.object_charge(bucket, project))


def scan_charges(txn: ReadTxn) -> Iterator[tuple[InodeId, InodeId, int]]:
    """Yield each bucket and project id with its `get_charge`."""
    for key, data in txn.scan(keys.OBJECT_CHARGES, prefix_end(keys.OBJECT_CHARGES)):
        yield *keys.charged_of(key), _decode_int(data)
