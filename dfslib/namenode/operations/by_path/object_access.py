"""What S3's canned ACLs mean for a file. They are kept in its mode, so every interface and every copy obeys them.

An unsigned request acts as `ANYONE`, so a public bucket shows only the files that all users may read.
"""

from __future__ import annotations

import stat
from typing import Final

from dfslib.model import ID_MAX, Attr, User
from dfslib.namenode.operations.by_path.contents import Copied, Source
from dfslib.security.modes import READ, may
from dfslib.tree import records
from dfslib.tree.attrs import AttrChange, set_attrs
from dfslib.tree.buckets import Bucket, owner_below
from dfslib.tree.lookup import Location
from dfslib.tree.operations.operation import unrestricted, user_of
from dfslib.tree.transactions.engine import ReadTxn, Txn
from dfslib.wire.objects import Acl

ANYONE: Final = User(ID_MAX + 1, ID_MAX + 1)
"""A user whose ids no file or ACL has. `nobody` would not do, because some programs run and own files as that user."""


def is_world_readable(attr: Attr) -> bool:
    return may(ANYONE, attr, READ)


def acl_of_copy(txn: ReadTxn, content: Source) -> Acl | None:
    """Return the ACL of an object whose request names none. A copy of a private object is private too."""
    return Acl.PRIVATE if isinstance(content, Copied) and not is_world_readable(content.place.attr(txn)) else None


def apply_acl(txn: Txn, bucket: Bucket, location: Location, acl: Acl, now_ns: int, *, is_written: bool) -> Attr:
    """Give the file at `location` the mode that `acl` stands for. Raises NotPermitted if only its owner may.

    A private file stays open to its group only in a directory that is set up for sharing. If root owns it, it passes
    to the bucket's owner, who could otherwise no longer read it. With `is_written`, any writer may close it.
    """
    attr = location.attr
    assert attr is not None
    if acl is Acl.PUBLIC_READ:
        change = AttrChange(mode=attr.mode | stat.S_IROTH)
    else:
        directory = records.get_attr(txn, location.parent)
        is_shared = directory.default_acl or directory.mode & stat.S_ISGID
        uid = owner_below(txn, bucket.attr).uid if user_of(txn) is None and not attr.uid else None
        change = AttrChange(mode=attr.mode & ~(0o007 if is_shared else 0o077), uid=uid)
        txn = unrestricted(txn) if is_written else txn
    is_same = change.mode == attr.mode and change.uid in (None, attr.uid)
    return attr if is_same else set_attrs(txn, attr.ino, change, now_ns)
