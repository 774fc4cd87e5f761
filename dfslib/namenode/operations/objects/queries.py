"""Queries about buckets, objects and multipart uploads. `user` is the caller's identity, or None for root."""

from __future__ import annotations

from collections.abc import Sequence
from heapq import nsmallest
from itertools import islice
from typing import Final, NamedTuple

from dfslib.errors import AccessDenied, Exists, NotADirectory, NotFound, ReadOnly
from dfslib.model import SNAPSHOTS, Attr, FileType, InodeId, User
from dfslib.namenode.operations.objects import multipart
from dfslib.namenode.operations.objects.descriptions import (
    describe,
    find_parts,
    is_marker,
    is_object,
    require_condition,
)
from dfslib.namenode.operations.objects.listing import list_keys
from dfslib.namenode.operations.objects.places import Confined, Path, Place, directory_of, get_bucket, locate, path_of
from dfslib.namenode.operations.queries import locate_blocks
from dfslib.security.modes import LIST, READ, SEARCH, WRITE, may, require
from dfslib.tree import buckets, records
from dfslib.tree.buckets import Bucket
from dfslib.tree.content import read_some
from dfslib.tree.immutable import require_mutable
from dfslib.tree.operations.operation import Query
from dfslib.tree.projects import inherited
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire import objects as wire

_BUCKETS_EXAMINED_MAX: Final = 500
_UPLOADS_MAX: Final = 1000
_EXTENTS_MAX: Final = 512
"""Extents per layout. With 64 holders for each of their blocks, they take half of a frame."""
_DEFERRED_BYTES_MAX: Final = 1 << 20
"""The size of the largest deferred block, so that every layout has at least one extent."""


def get_object(txn: ReadTxn, name: wire.Name, user: User | None) -> Attr:
    """Return the inode of an object that the user may read. Raises NotFound, AccessDenied."""
    place = locate(txn, name)
    attr = place.attr
    if attr is None or not place.names or attr.is_dir != place.is_dir or not is_object(txn, attr):
        raise NotFound("the key does not exist")
    require(user, attr, READ)
    return attr


def check_target(place: Place) -> None:
    """Raise Exists, NotADirectory, NotPermitted or ReadOnly if no object can be written at this place."""
    attr, last = place.attr, place.found[-1]
    if attr is None and not last.is_dir:
        raise NotADirectory("a key cannot continue another key with a slash, because that would be inside a file")
    if attr is None and SNAPSHOTS in place.names[len(place.found) - 1 :]:
        raise ReadOnly("the name .snapshots is reserved")
    if attr is not None and attr.type is not (FileType.DIRECTORY if place.is_dir else FileType.FILE):
        raise Exists(f"the key's path is taken by a {attr.type.name.lower()} entry")
    if attr is not None:
        require_mutable(attr)


def replaced_object(txn: ReadTxn, place: Place) -> Attr | None:
    """Return the object that a write to this place replaces. Every directory exists, but not as an object."""
    attr = place.attr
    return attr if attr is not None and (not attr.is_dir or is_marker(txn, attr.ino)) else None


def _found_bucket(bucket: Bucket) -> wire.FoundBucket:
    return wire.FoundBucket(bucket.name, bucket.attr.btime_ns or bucket.attr.mtime_ns)


def _overlaps(one: Path, other: Path) -> bool:
    return one[: len(other)] == other[: len(one)]


class ListBuckets(Query[wire.Buckets], Confined, frozen=True):
    """Lists the buckets that overlap `scope`."""

    call: wire.ListBuckets
    scope: Path

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [self.scope]

    def read(self, txn: ReadTxn) -> wire.Buckets:
        call, found = self.call, []
        for count, bucket in enumerate(buckets.scan_buckets(txn, call.after), 1):
            if bucket.name.startswith(call.prefix) and _overlaps(bucket.path, self.scope):
                found.append(_found_bucket(bucket))
            if len(found) == call.limit or count == _BUCKETS_EXAMINED_MAX:
                return wire.Buckets(found, bucket.name)
        return wire.Buckets(found, None)


class FindBucket(Query[wire.FoundBucket], Confined, frozen=True):
    """Describes a bucket that overlaps `scope`. Clients check a bucket before they use any part of it."""

    name: wire.Name
    scope: Path

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        path = path_of(txn, wire.Name(self.name.bucket))
        return [self.scope if _overlaps(path, self.scope) else path]

    def read(self, txn: ReadTxn) -> wire.FoundBucket:
        bucket = get_bucket(txn, self.name.bucket)
        settings = buckets.get_settings(txn, bucket.attr.ino)
        return wire.FoundBucket(bucket.name, _found_bucket(bucket).created_ns, settings.is_public, settings.cors)


class Find(Query[wire.Found], Confined, frozen=True):
    call: wire.Find
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.call.name)]

    def read(self, txn: ReadTxn) -> wire.Found:
        call = self.call
        attr = get_object(txn, call.name, self.user)
        description = describe(txn, attr)
        parts = find_parts(txn, attr, description) if call.with_parts else None
        end = 0 if attr.is_dir else min(call.end, attr.size)
        if call.start >= end:
            return wire.Found(attr, description, parts=parts)
        extents, rest = read_some(txn, attr.ino, call.start, end, _EXTENTS_MAX)
        holders, deferred = locate_blocks(txn, extents, _DEFERRED_BYTES_MAX)
        for index, extent in enumerate(extents) if deferred else ():
            if deferred.get(extent.block) == b"":  # its data did not fit
                extents, rest = extents[:index], extent.offset
                break
        return wire.Found(attr, description, end if rest is None else rest, extents, holders, deferred, parts)


class ListKeys(Query[wire.Listing], Confined, frozen=True):
    call: wire.ListKeys
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, directory_of(self.call.name))]

    def read(self, txn: ReadTxn) -> wire.Listing:
        return list_keys(txn, self.call, self.user)


class Writable(NamedTuple):
    """What a write inherits, how many bytes it replaces, whether it creates a file, and its absolute path."""

    replication: int
    project: InodeId
    replaced_bytes: int
    is_new: bool
    path: bytes


def find_writable(txn: ReadTxn, place: Place) -> Writable:
    """Check the target of a write, like `check_target`, and return what the write inherits from it."""
    check_target(place)
    last = place.found[-1]
    return Writable(last.replication, inherited(txn, last), last.allocated, place.attr is None, place.path)


class Prepare(Query[Writable], Confined, frozen=True):
    """Raises the errors that are certain before a body is received."""

    call: wire.Prepare
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.call.name)]

    def read(self, txn: ReadTxn) -> Writable:
        call = self.call
        place = locate(txn, call.name)
        if call.upload is not None:
            file = multipart.get_multipart(txn, place, call.name, call.upload)
            require(self.user, file, WRITE)
            part = multipart.find_part(txn, file.ino, call.number)
            return Writable(file.replication, file.project, 0 if part is None else part.size, False, place.path)
        found = find_writable(txn, place)
        require(self.user, place.found[-1], WRITE | SEARCH if place.attr is None else WRITE)
        require_condition(txn, replaced_object(txn, place), call.condition)
        return found


class ListParts(Query[wire.Parts], Confined, frozen=True):
    call: wire.ListParts
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.call.name)]

    def read(self, txn: ReadTxn) -> wire.Parts:
        call = self.call
        file = multipart.get_multipart(txn, locate(txn, call.name), call.name, call.upload)
        require(self.user, file, READ)
        parts = list(islice(multipart.scan_parts(txn, file.ino, call.after), call.limit + 1))
        return wire.Parts(multipart.get_settings(txn, file.ino), parts[: call.limit], len(parts) > call.limit)


class ListUploads(Query[wire.Uploads], Confined, frozen=True):
    call: wire.ListUploads
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, directory_of(self.call.name))]

    def read(self, txn: ReadTxn) -> wire.Uploads:
        call, bucket = self.call, get_bucket(txn, self.call.name.bucket).attr
        if not may(self.user, bucket, LIST):
            raise AccessDenied
        matching = (
            (target.key, ino, target.nonce)
            for ino, target in multipart.scan_multipart(txn)
            if target.bucket == bucket.ino
            and target.key.startswith(call.name.key)
            and (target.key, ino) > (call.after, call.after_ino)
            and (self.user is None or may(self.user, records.get_attr(txn, ino), READ))
        )
        found = [
            wire.ListedUpload(key, wire.UploadId(ino, nonce), records.get_attr(txn, ino).btime_ns)
            for key, ino, nonce in nsmallest(_UPLOADS_MAX + 1, matching)
        ]
        return wire.Uploads(found[:_UPLOADS_MAX], len(found) > _UPLOADS_MAX)
