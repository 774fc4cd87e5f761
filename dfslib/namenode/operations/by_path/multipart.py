"""The stored form of S3's multipart uploads.

Each is an unfinished upload (tree/uploads.py): a file without a name, in which every part number has a slot of its
own. Its extended attributes hold its key and settings and one record for each part, so they are freed with it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from dfslib.errors import NoSuchUpload, Stale
from dfslib.model import Attr, InodeId
from dfslib.namenode.operations.by_path.literal import get_bucket
from dfslib.security.modes import WRITE, require
from dfslib.tree import buckets, keys, records
from dfslib.tree.lookup import is_in_tree
from dfslib.tree.operations.operation import user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.uploads import Upload, get_upload, scan_uploads
from dfslib.wire.lifecycle import upload_expiry
from dfslib.wire.objects import Multipart, Part

SLOT_BYTES: Final = 8 << 30
"""More than the largest part, and a multiple of the chunk size."""
KEPT_NS: Final = 7 * 86400 * 10**9
_TARGET: Final = b"user.dfs.upload"
_SETTINGS: Final = b"user.dfs.settings"
_PART: Final = b"user.dfs.part."


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The object that a multipart upload will become: its bucket's directory and its key."""

    bucket: InodeId
    key: bytes
    nonce: bytes


_decode_target: Final = msgspec.msgpack.Decoder(Target).decode
_decode_settings: Final = msgspec.msgpack.Decoder(Multipart).decode
_decode_part: Final = msgspec.msgpack.Decoder(Part).decode


def put_multipart(txn: Txn, ino: InodeId, place: ByPath, nonce: bytes, settings: Multipart) -> None:
    txn.put(keys.xattr(ino, _TARGET), records.encode(_target_at(txn, place, nonce)))
    put_settings(txn, ino, settings)


def find_target(txn: ReadTxn, ino: InodeId) -> Target | None:
    """Return the target of an upload, or None if it is not a multipart upload."""
    data = txn.get(keys.xattr(ino, _TARGET))
    return None if data is None else _decode_target(data)


def get_settings(txn: ReadTxn, ino: InodeId) -> Multipart:
    return _decode_settings(txn.get(keys.xattr(ino, _SETTINGS)) or b"")


def put_settings(txn: Txn, ino: InodeId, settings: Multipart) -> None:
    txn.put(keys.xattr(ino, _SETTINGS), records.encode(settings))


def find_upload(txn: ReadTxn, place: ByPath, upload: Upload) -> Attr:
    """Return the file that holds the parts of an upload to `place`, of any protocol.

    Raises AccessDenied if another user began it. If there is none, raises NoSuchUpload for S3, and otherwise Stale.
    """
    target = _target_at(txn, place, upload.digest) if upload.is_multipart else None
    try:
        if find_target(txn, upload.ino) != target:
            raise Stale("no such upload for this path: start the upload again")
        attr = get_upload(txn, upload)
    except Stale:
        if target is None:
            raise
        raise NoSuchUpload("no such upload for this key: it has been completed or aborted, or has expired") from None
    require(user_of(txn), attr, WRITE)
    return attr


def _target_at(txn: ReadTxn, place: ByPath, nonce: bytes) -> Target:
    path = place.target.path
    key = b"/".join(path.names) + b"/" * path.must_be_dir
    return Target(get_bucket(txn, place.target.bucket).attr.ino, key, nonce)


def slot_of(number: int) -> int:
    return (number - 1) * SLOT_BYTES


def put_part(txn: Txn, ino: InodeId, part: Part) -> None:
    txn.put(_part_key(ino, part.number), records.encode(part))


def size_of_part(txn: ReadTxn, ino: InodeId, number: int) -> int:
    """Return the size of a part, or 0 if it has not been uploaded."""
    data = txn.get(_part_key(ino, number))
    return 0 if data is None else _decode_part(data).size


def scan_parts(txn: ReadTxn, ino: InodeId, after: int) -> Iterator[Part]:
    for _, data in txn.scan(_part_key(ino, after + 1), prefix_end(keys.xattr(ino, _PART))):
        yield _decode_part(data)


def _part_key(ino: InodeId, number: int) -> bytes:
    return keys.xattr(ino, b"%b%05d" % (_PART, number))


def scan_multipart(txn: ReadTxn) -> Iterator[tuple[InodeId, Target]]:
    for ino in scan_uploads(txn):
        if (target := find_target(txn, ino)) is not None:
            yield ino, target


def find_expired(txn: ReadTxn, now_ns: int) -> list[InodeId]:
    """Return the multipart uploads that have expired, or whose bucket has been removed."""
    return [
        ino
        for ino, target in scan_multipart(txn)
        if now_ns >= _end_ns(txn, target, records.get_attr(txn, ino).btime_ns) or not is_in_tree(txn, target.bucket)
    ]


def _end_ns(txn: ReadTxn, target: Target, began_ns: int) -> int:
    """Return when an upload expires: as its bucket's lifecycle rules say, or else after a week."""
    lifecycle = buckets.get_settings(txn, target.bucket).config.lifecycle
    expiry = None if lifecycle is None else upload_expiry(lifecycle.for_key(target.key), began_ns)
    return began_ns + KEPT_NS if expiry is None else expiry.time_s * 10**9
