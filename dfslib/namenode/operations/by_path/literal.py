"""The paths of S3 and WebDAV, and the resolver functions (`ByPath.look`) that say what each request expects there.

These paths are literal: no symbolic link is followed, and `.snapshots` is never entered. So a file is exactly where its
path says, and a scope can be checked by comparing paths.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from dfslib.errors import (
    Exists,
    InvalidArgument,
    IsADirectory,
    NameTooLong,
    NoSuchBucket,
    NotADirectory,
    NotFound,
    ReadOnly,
)
from dfslib.model import NAME_MAX, ROOT, SNAPSHOTS, Attr, FileType, InodeId
from dfslib.tree.buckets import BUCKETS, Bucket, find_bucket
from dfslib.tree.descriptions import is_object
from dfslib.tree.lookup import Location, TreePath, resolve
from dfslib.tree.operations.places import ByPath
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn
from dfslib.wire.objects import Name


def place_of(name: Name, look: Callable[[ReadTxn, RequestPath], Location]) -> ByPath:
    """Return a reference to what a gateway has named. An invalid name is reported when it is resolved."""
    names = name.key.removesuffix(b"/").split(b"/") if name.key else []
    path = TreePath(names, must_be_dir=name.key[-1:] in (b"", b"/"), is_literal=True)
    return ByPath(RequestPath(path, "", None if name.is_from_root else name.bucket), look)


def absolute(txn: ReadTxn, target: RequestPath) -> tuple[bytes, ...]:
    """Return the components of any path from the root, even if it is invalid or its bucket is missing."""
    if target.bucket is None:
        return tuple(target.path.names)
    bucket = find_bucket(txn, target.bucket)
    return (*((BUCKETS, target.bucket.encode()) if bucket is None else bucket.path), *target.path.names)


def get_bucket(txn: ReadTxn, name: str | None) -> Bucket:
    """Return a bucket. Raises NoSuchBucket, and AccessDenied if `txn` is the view of a user who cannot reach it."""
    bucket = None if name is None else find_bucket(txn, name)
    if bucket is None:
        raise NoSuchBucket("the bucket does not exist")
    if bucket.is_linked:
        resolve(txn, TreePath(bucket.path, is_literal=True))  # a view checks each lookup
    return bucket


def any_entry(txn: ReadTxn, target: RequestPath, top: InodeId | None = None) -> Location:
    """Resolve a path, whatever its type and its trailing slash. Raises NoSuchBucket, and the errors of `resolve`.

    `top` is the directory of its bucket, if the caller has looked that up.
    """
    if top is None:
        top = ROOT if target.bucket is None else get_bucket(txn, target.bucket).attr.ino
    for name in target.path.names:
        if name in (b"", b".", b"..") or b"\0" in name:
            raise InvalidArgument("a key is a path, so it cannot contain NUL or a segment that is empty, '.' or '..'")
        if len(name) > NAME_MAX:
            raise NameTooLong(f"a key is a path, so each segment between slashes can have at most {NAME_MAX} bytes")
    return resolve(txn, TreePath(target.path.names, is_literal=True), top=top)


def existing_object(txn: ReadTxn, target: RequestPath, top: InodeId | None = None) -> Location:
    """Resolve the key of an object. Only a directory's key ends in a slash. Raises NotFound."""
    found = _find(txn, target, top)
    attr = None if found is None or not target.path.names else found.attr
    if found is None or attr is None or attr.is_dir != target.path.must_be_dir or not is_object(txn, attr):
        raise NotFound("the key does not exist")
    return found


def object_or_new(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the key of a file to write. Raises NotFound if a directory above it is missing."""
    if target.path.must_be_dir:
        raise InvalidArgument("a key that ends in a slash is a directory, and cannot have content")
    return _of_type(_new_key(txn, target), FileType.FILE)


def marker_or_new(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the key of a directory to create, like `object_or_new`."""
    return _of_type(_new_key(txn, target), FileType.DIRECTORY)


def existing_member(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the path of an entry of any type. Raises NotFound."""
    found = _find(txn, target)
    if found is None or found.attr is None:
        raise NotFound("the resource does not exist")
    return found


def existing_resource(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the path of a file or directory. WebDAV clients do not see other types. Raises NotFound."""
    found = existing_member(txn, target)
    if not _is_resource(found.attr, target):
        raise NotFound("the resource does not exist")
    return found


def resource_or_new(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve a path to create or replace. Raises NotADirectory unless its parent is a directory."""
    found = _find(txn, target)
    if found is None:
        raise NotADirectory("the parent collection does not exist")
    if found.attr is None and found.name == SNAPSHOTS:
        raise ReadOnly("the name .snapshots is reserved")
    return found


def file_resource_or_new(txn: ReadTxn, target: RequestPath) -> Location:
    """Resolve the path of a file to write, like `resource_or_new`."""
    found = None if target.path.must_be_dir else resource_or_new(txn, target)
    if found is None or (found.attr is not None and found.attr.is_dir):
        raise IsADirectory("a collection has no content: create one with MKCOL")
    return _of_type(found, FileType.FILE)


def _find(txn: ReadTxn, target: RequestPath, top: InodeId | None = None) -> Location | None:
    """Resolve a path, or return None if its parent is not a directory."""
    try:
        return any_entry(txn, target, top)
    except NoSuchBucket:
        raise
    except (NotFound, NotADirectory):
        return None


def _new_key(txn: ReadTxn, target: RequestPath) -> Location:
    names = target.path.names
    if SNAPSHOTS in names:  # only an entry that a mount has stored under this name can be used
        last = max(depth for depth, name in enumerate(names, 1) if name == SNAPSHOTS)
        found = _find(txn, replace(target, path=replace(target.path, names=names[:last])))
        if found is None or found.attr is None:  # no AccessDenied, which tools that mirror a tree skip silently
            raise InvalidArgument("a key cannot have the segment .snapshots, which is reserved: rename or exclude it")
    try:
        return any_entry(txn, target)
    except NotADirectory:
        raise NotADirectory(
            "a key cannot continue another key with a slash, because that would be inside a file"
        ) from None


def _of_type(found: Location, kind: FileType) -> Location:
    if found.attr is not None and found.attr.type is not kind:
        raise Exists(f"the path is taken by a {found.attr.type.name.lower()} entry")
    return found


def _is_resource(attr: Attr | None, target: RequestPath) -> bool:
    return attr is not None and (attr.is_dir or (attr.type is FileType.FILE and not target.path.must_be_dir))
