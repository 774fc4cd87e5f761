"""What S3's canned ACLs mean for a file. They are kept in its mode, so every interface and every copy obeys them.

An unsigned request acts as `ANYONE`, so a public bucket shows only the files that all users may read. In a private
bucket, an attribute marks each file that is public by itself.

Some clients send `private` with every write, and in S3 it takes away nothing that the bucket grants. So in a bucket
that is open to all users but not public, such a write keeps the mode, and only marks the file as never to be public.
So does every private key that ends in a slash, because its directory's mode also governs the objects below it.
"""

from __future__ import annotations

import stat
from typing import Final

from dfslib.errors import NotPermitted
from dfslib.model import ID_MAX, Attr, User
from dfslib.namenode.operations.by_path.contents import Copied, Source
from dfslib.namenode.operations.by_path.literal import get_bucket
from dfslib.security.modes import READ, SEARCH, may
from dfslib.tree import keys, records
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.buckets import Bucket, get_settings, owner_below
from dfslib.tree.descriptions import PUBLIC
from dfslib.tree.lookup import Location
from dfslib.tree.operations.operation import unrestricted, user_of
from dfslib.tree.operations.places import ByPath
from dfslib.tree.operations.targets import RequestPath
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.tree.xattr import remove_xattr, set_xattr
from dfslib.wire.objects import Acl, Name

ANYONE: Final = User(ID_MAX + 1, ID_MAX + 1)
"""A user whose ids no file or ACL has. `nobody` would not do, because some programs run and own files as that user."""
PRIVATE: Final = b"user.dfs.private"


def is_publishable(txn: ReadTxn, attr: Attr) -> bool:
    """Return whether unsigned requests may read an object if its bucket is public."""
    return may(ANYONE, attr, READ) and txn.get(keys.xattr(attr.ino, PRIVATE)) is None


def is_public_object(txn: ReadTxn, name: Name, attr: Attr) -> bool:
    """Return whether a file has the ACL `public-read` in a private bucket. Under another name, it does not."""
    return txn.get(keys.xattr(attr.ino, PUBLIC)) == b"%s/%s" % (name.bucket.encode(), name.key) and is_publishable(
        txn, attr
    )


def acl_of_write(txn: ReadTxn, requested: Acl | None, content: Source) -> Acl | None:
    """Return the ACL of a written object."""
    if not isinstance(content, Copied):
        return requested
    return acl_of_copy(unrestricted(txn) if content.is_allowed else txn, requested, content.place)


def acl_of_copy(txn: ReadTxn, requested: Acl | None, original: ByPath) -> Acl | None:
    """Return the ACL of a copy. It is as private as its source, unless it is requested to be public."""
    if requested not in (None, Acl.PRIVATE):
        return requested
    source = original.attr(txn)
    if not may(ANYONE, source, READ):
        return Acl.CLOSED
    return requested if is_publishable(txn, source) else Acl.PRIVATE


def apply_acl(txn: Txn, target: RequestPath, location: Location, acl: Acl, now_ns: int, *, is_written: bool) -> Attr:
    """Give the file at `location` the mode that `acl` stands for. Raises NotPermitted if only its owner may.

    A private file stays open to its group only in a directory that is set up for sharing. If root owns it, it passes
    to the bucket's owner, who could otherwise no longer read it. With `is_written`, any writer may close it.
    """
    attr, bucket = location.attr, get_bucket(txn, target.bucket)
    assert attr is not None
    attr = _set_public(txn, bucket, target, attr, acl, now_ns, is_written=is_written)
    if acl is Acl.PRIVATE and is_written and _is_open_to_users_only(txn, bucket):
        unrestricted(txn).put(keys.xattr(attr.ino, PRIVATE), b"")
        return attr
    if acl is Acl.PUBLIC_READ:
        if txn.get(keys.xattr(attr.ino, PRIVATE)) is not None:
            attr = remove_xattr(txn, attr.ino, PRIVATE, now_ns)
        change = AttrChange(mode=attr.mode | stat.S_IROTH)
    else:
        directory = records.get_attr(txn, location.parent)
        is_shared = directory.default_acl or directory.mode & stat.S_ISGID
        uid = owner_below(txn, bucket.attr).uid if user_of(txn) is None and not attr.uid else None
        change = AttrChange(mode=attr.mode & ~(0o007 if is_shared else 0o077), uid=uid)
        txn = unrestricted(txn) if is_written else txn
    is_same = change.mode == attr.mode and change.uid in (None, attr.uid)
    return attr if is_same else set_attrs(txn, attr.ino, change, now_ns)


def _set_public(
    txn: Txn, bucket: Bucket, target: RequestPath, attr: Attr, acl: Acl, now_ns: int, *, is_written: bool
) -> Attr:
    """Record whether a file is public by itself. In a public bucket it never is, so making that private hides it."""
    name = None
    if acl is Acl.PUBLIC_READ:
        (settings := get_settings(txn, bucket.attr.ino)).require_public_acls()
        name = None if settings.is_public else b"/".join((bucket.name.encode(), *target.path.names))
    if name == txn.get(keys.xattr(attr.ino, PUBLIC)):
        return attr
    if not is_written and (user := user_of(txn)) is not None and user.uid != attr.uid:
        raise NotPermitted("only the owner can change an object's ACL")
    txn = unrestricted(txn)
    return (
        remove_xattr(txn, attr.ino, PUBLIC, now_ns) if name is None else set_xattr(txn, attr.ino, PUBLIC, name, now_ns)
    )


def apply_directory_acl(txn: Txn, attr: Attr, acl: Acl, now_ns: int) -> Attr:
    """Hide the key of a directory from unsigned requests, or show it again. Raises AccessDenied."""
    is_private = txn.get(keys.xattr(attr.ino, PRIVATE)) is not None
    if acl is Acl.PUBLIC_READ:
        return remove_xattr(txn, attr.ino, PRIVATE, now_ns) if is_private else attr
    return attr if is_private else set_xattr(txn, attr.ino, PRIVATE, b"", now_ns)


def _is_open_to_users_only(txn: ReadTxn, bucket: Bucket) -> bool:
    return may(ANYONE, bucket.attr, SEARCH) and not get_settings(txn, bucket.attr.ino).is_public
