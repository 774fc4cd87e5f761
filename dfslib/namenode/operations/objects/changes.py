"""Operations on buckets, objects and multipart uploads."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import ClassVar, Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, Exists, InvalidArgument, NotEmpty, NotPermitted
from dfslib.model import ROOT, Attr, FileType, InodeId, User
from dfslib.namenode.history.snapshots import table
from dfslib.namenode.operations.objects import multipart
from dfslib.namenode.operations.objects.contents import Content, Source, read_content
from dfslib.namenode.operations.objects.descriptions import (
    IMPLICIT,
    OBJECT,
    describe,
    encode_description,
    is_marker,
    is_object,
    put_parts,
    require_condition,
)
from dfslib.namenode.operations.objects.places import Confined, Path, Place, get_bucket, locate, path_of
from dfslib.namenode.operations.objects.queries import check_target, find_writable, get_object, replaced_object
from dfslib.security.modes import SEARCH, WRITE, require
from dfslib.tree import buckets, content, extents, keys, records
from dfslib.tree.create import DEFAULT_DIRECTORY, create
from dfslib.tree.deferred import add_deferred
from dfslib.tree.exports import require_entries
from dfslib.tree.operations import contents
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import Named
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.unlink import detach, rmdir, unlink
from dfslib.tree.uploads import UPLOADS_MAX, Upload, begin_upload, end_upload, get_upload
from dfslib.tree.xattr import remove_xattr, set_xattr
from dfslib.wire import objects as wire
from dfslib.wire.buckets import is_bucket_name

_MULTIPART_MAX: Final = UPLOADS_MAX * 4 // 5
"""Abandoned multipart uploads stay for a week, and must not keep all other uploads from starting."""
_EMPTY_DIRECTORIES_MAX: Final = 10_000


class ObjectOperation(Operation, Confined, frozen=True):
    """A change to the object or bucket `name`, by a caller with the identity `user`."""

    action: ClassVar[str] = ""
    """Its name in the audit log, or empty if it changes no file."""

    name: wire.Name
    user: User | None

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        return [path_of(txn, self.name)]


class CreateBucket(ObjectOperation, frozen=True):
    """Create a bucket unless it exists. Raises Exists if a file has its name, or if it should be public and is not."""

    action = "create-bucket"

    is_public: bool

    def run(self, txn: Txn, now_ns: int) -> Done:
        if not is_bucket_name(self.name.bucket):
            raise InvalidArgument("not a valid bucket name")
        if (bucket := buckets.find_bucket(txn, self.name.bucket)) is not None:
            if self.is_public and not buckets.get_settings(txn, bucket.attr.ino).is_public:
                raise Exists("the bucket exists, and only an administrator can make it public")
            return Done(bucket.attr)
        top = Named(ROOT, buckets.BUCKETS).entry(txn).attr or create(
            txn, ROOT, buckets.BUCKETS, DEFAULT_DIRECTORY, now_ns
        )
        if not top.is_dir:
            raise Exists("/buckets is not a directory")
        made = create(txn, top.ino, self.name.bucket.encode(), DEFAULT_DIRECTORY, now_ns)
        if self.is_public:
            buckets.put_settings(txn, made.ino, buckets.BucketSettings(is_public=True))
        return Done(made, created=True)


class DeleteBucket(ObjectOperation, frozen=True):
    """Remove a bucket that has nothing but directories. `scope` may lose a bucket, but not its own directory."""

    action = "delete-bucket"

    scope: Path

    def run(self, txn: Txn, now_ns: int) -> Done:
        bucket = get_bucket(txn, self.name.bucket)
        if bucket.is_linked:
            raise NotPermitted("this bucket is a link to a directory: remove it with `dfs s3 bucket unlink`")
        if bucket.path == self.scope:
            raise AccessDenied("a key cannot remove the directory that it is limited to")
        _require_no_objects(txn, bucket.attr.ino)
        buckets.put_settings(txn, bucket.attr.ino, buckets.BucketSettings())
        detach(txn, bucket.attr.parent, bucket.path[-1], now_ns)
        return Done(None)


def _require_no_objects(txn: ReadTxn, top: InodeId) -> None:
    """Raise NotEmpty unless a tree has only directories that were made on a mount, which outlive their objects."""
    directories = [top]
    for directory in directories:
        require_entries(txn, directory)
        for _, dentry in islice(records.scan_dentries(txn, directory), _EMPTY_DIRECTORIES_MAX):
            directories.append(dentry.ino)
            is_plain = dentry.type is FileType.DIRECTORY and not is_marker(txn, dentry.ino)
            if not is_plain or len(directories) >= _EMPTY_DIRECTORIES_MAX:
                raise NotEmpty("the bucket is not empty")


class SetCors(ObjectOperation, frozen=True):
    action = "set-cors"

    rules: bytes

    def run(self, txn: Txn, now_ns: int) -> Done:
        top = get_bucket(txn, self.name.bucket).attr
        require(self.user, top, WRITE)
        buckets.put_settings(txn, top.ino, replace(buckets.get_settings(txn, top.ino), cors=self.rules))
        return Done(None)


class Write(ObjectOperation, frozen=True):
    """A change that stores content."""

    source: Source

    def paths(self, txn: ReadTxn) -> Sequence[Path]:
        names = [self.name, self.source.source] if isinstance(self.source, wire.Copied) else [self.name]
        return [path_of(txn, name) for name in names]


class Put(Write, frozen=True):
    """Create or replace an object, and create the directories that lead to it."""

    action = "put"

    description: wire.Description
    condition: wire.Condition

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = locate(txn, self.name)
        new = read_content(txn, self.source, place, self.name, self.user)
        if not place.names or (place.is_dir and new.size):
            raise InvalidArgument("a key that ends in a slash is a directory, and cannot have content")
        check_target(place)
        require_condition(txn, replaced_object(txn, place), self.condition)
        parent, name = _make_parents(txn, place, now_ns), place.names[-1]
        if place.is_dir:
            attr = place.attr or create(txn, parent, name, DEFAULT_DIRECTORY, now_ns)
            done = Done(set_xattr(txn, attr.ino, OBJECT, encode_description(attr, self.description), now_ns))
        else:
            put = contents.Put(Named(parent, name), new.size, new.pieces, new.blocks, deferred=new.deferred)
            done = put.run(txn, now_ns)
            assert done.attr is not None
            txn.put(keys.xattr(done.attr.ino, OBJECT), encode_description(done.attr, self.description))
            if new.parts is not None or not done.created:
                put_parts(txn, done.attr.ino, new.parts)
        if new.ends is not None:
            end_upload(txn, new.ends)
        return done


def _make_parents(txn: Txn, place: Place, now_ns: int) -> InodeId:
    """Create the missing directories above a key, and return the last directory."""
    existing = place.found[: len(place.names)]
    parent = existing[-1].ino
    for name in place.names[len(existing) - 1 : -1]:
        made = create(txn, parent, name, DEFAULT_DIRECTORY, now_ns)
        txn.put(keys.xattr(made.ino, IMPLICIT), _permissions(made))
        parent = made.ino
    return parent


class Delete(ObjectOperation, frozen=True):
    """Remove an object if it exists, and then the directories below `scope` that existed only for it."""

    action = "delete"

    condition: wire.Condition
    scope: Path

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = locate(txn, self.name)
        attr = place.attr
        if attr is None or not place.names or attr.is_dir != place.is_dir or not is_object(txn, attr):
            return Done(None)
        require_condition(txn, attr, self.condition)
        kept = max(0, len(self.scope) - len(place.bucket.path))
        if not attr.is_dir:
            unlink(txn, place.found[-2].ino, place.names[-1], now_ns)
        elif records.is_empty(txn, attr.ino) and len(place.names) > kept:
            rmdir(txn, attr.parent, place.names[-1], now_ns)
        elif is_marker(txn, attr.ino):
            remove_xattr(txn, attr.ino, OBJECT, now_ns)
            txn.put(keys.xattr(attr.ino, IMPLICIT), _permissions(attr))
        with suppress(AccessDenied, NotPermitted):  # raised before any write, for a directory of another user
            for depth in range(len(place.names) - 1, kept, -1):
                if not _is_unused(txn, place.found[depth], place.found[depth - 1]):
                    break
                rmdir(txn, place.found[depth].parent, place.names[depth - 1], now_ns)
        return Done(None)


def _permissions(directory: Attr) -> bytes:
    return records.encode((directory.mode & 0o777, directory.acl, directory.default_acl))


def _is_unused(txn: ReadTxn, directory: Attr, parent: Attr) -> bool:
    """Return whether an empty directory existed only for objects, and has no setting that would be lost with it.

    Permissions that equal its parent's are not a setting of its own: they come from `chmod -R`.
    """
    ino, marked = directory.ino, txn.get(keys.xattr(directory.ino, IMPLICIT))
    if marked is None or is_marker(txn, ino) or not records.is_empty(txn, ino):
        return False
    return not (
        _permissions(directory) not in (marked, _permissions(parent))
        or directory.project == ino
        or any(txn.get(key) is not None for key in (keys.schedule(ino), keys.erasure_policy(ino)))
        or buckets.is_linked(txn, ino)
        or any(snapshot.root == ino for snapshot in table.read_all(txn))
    )


class SetTags(ObjectOperation, frozen=True):
    action = "set-tags"

    tags: dict[str, str]

    def run(self, txn: Txn, now_ns: int) -> Done:
        attr = get_object(txn, self.name, self.user)
        value = encode_description(attr, replace(describe(txn, attr), tags=self.tags))
        return Done(set_xattr(txn, attr.ino, OBJECT, value, now_ns))


class BeginUpload(ObjectOperation, frozen=True):
    """Begin a multipart upload or, without `settings`, one that stages a single long body."""

    nonce: bytes
    settings: wire.Multipart | None

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = locate(txn, self.name)
        if place.is_dir:
            raise InvalidArgument("a key that ends in a slash is a directory, and cannot have content")
        found = find_writable(txn, place)
        require(self.user, place.found[-1], WRITE | SEARCH if found.is_new else WRITE)
        limit = UPLOADS_MAX if self.settings is None else _MULTIPART_MAX
        attr = begin_upload(txn, self.nonce, found.replication, now_ns, found.project, limit)
        if self.settings is not None:
            target = multipart.Target(place.bucket.attr.ino, self.name.key, self.nonce)
            multipart.put_multipart(txn, attr.ino, target, self.settings)
        return Done(attr, created=True)


class PutPart(Write, frozen=True):
    upload: wire.UploadId
    part: wire.Part

    def run(self, txn: Txn, now_ns: int) -> Done:
        place = locate(txn, self.name)
        ino = multipart.get_multipart(txn, place, self.name, self.upload).ino
        new = read_content(txn, self.source, place, self.name, self.user)
        if new.size != self.part.size or new.size > wire.PART_BYTES_MAX or new.parts is not None:
            raise InvalidArgument("the part does not have the stated size, or is too large")
        slot = multipart.slot_of(self.part.number)
        if (old := multipart.find_part(txn, ino, self.part.number)) is not None and old.size:
            content.punch(txn, ino, slot, slot + old.size, now_ns)
        attr = _write(txn, ino, slot, new, now_ns)
        multipart.put_part(txn, ino, replace(self.part, time_ns=now_ns))
        if new.ends is not None:
            end_upload(txn, new.ends)
        return Done(attr)


class Stage(Write, frozen=True):
    upload: wire.UploadId
    offset: int

    def run(self, txn: Txn, now_ns: int) -> Done:
        assert isinstance(self.source, Content)
        return Done(_write(txn, _get_staging(txn, self.upload).ino, self.offset, self.source, now_ns))


def _write(txn: Txn, upload: InodeId, offset: int, new: Content, now_ns: int) -> Attr:
    if new.deferred is not None:
        add_deferred(txn, new.deferred.block, new.deferred.data)
    for block in new.blocks:
        extents.add_block(txn, block)
    attr = content.write_content(txn, upload, offset, new.pieces, now_ns)
    if new.deferred is not None:
        new.deferred.require(attr)
    return attr


def _get_staging(txn: ReadTxn, upload: wire.UploadId) -> Attr:
    return get_upload(txn, Upload(upload.ino, upload.nonce))


class Abort(ObjectOperation, frozen=True):
    upload: wire.UploadId
    is_staging: bool

    def run(self, txn: Txn, now_ns: int) -> Done:
        if self.is_staging:
            file = _get_staging(txn, self.upload)
        else:
            file = multipart.get_multipart(txn, locate(txn, self.name), self.name, self.upload)
        require(self.user, file, WRITE)
        end_upload(txn, file.ino)
        return Done(None)
