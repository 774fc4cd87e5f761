"""The directories behind S3's prefixes. S3 has no directories, so one must not outlive its last object as a key.

When S3 empties a directory, it removes it if a PUT had created it as a parent and it has no settings of its own. Any
other directory stays for the programs that use it, and is no longer listed as the object `dir/`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, NotPermitted
from dfslib.model import Attr, InodeId
from dfslib.namenode.operations.by_path.object_access import apply_directory_acl
from dfslib.namenode.operations.by_path.references import DirectoryRecords
from dfslib.security.modes import SEARCH, WRITE, require
from dfslib.tree import keys, records
from dfslib.tree.buckets import is_in_buckets
from dfslib.tree.descriptions import IMPLICIT, OBJECT, is_marker
from dfslib.tree.keeping import Removal
from dfslib.tree.lookup import Location
from dfslib.tree.operations.names import RemovalKind, remove_name
from dfslib.tree.operations.operation import unrestricted, user_of
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end
from dfslib.tree.xattr import remove_xattr
from dfslib.wire.objects import Acl

_KEPT: Final = b""
"""The value of IMPLICIT for a directory that S3 has emptied, and must not remove."""
_PRUNE: Final = Removal(is_thinned=False)
"""A prefix comes and goes with its objects. Thinning its versions would drop those of different keys."""


def mark_prefixes(txn: Txn, directory: InodeId, last_before: InodeId) -> None:
    """Mark a directory and its ancestors as prefixes, as far as they were created after the inode `last_before`."""
    while directory > last_before:
        attr = records.get_attr(txn, directory)
        unrestricted(txn).put(keys.xattr(directory, IMPLICIT), _access_of(attr))
        directory = attr.parent


def delete_object(txn: Txn, location: Location, names: Sequence[bytes], kept: int, now_ns: int) -> None:
    """Delete the object with the key `names`, and the directories that existed only for it, except the first `kept`."""
    attr = location.attr
    assert attr is not None
    if not attr.is_dir:
        remove_name(txn, location, RemovalKind.FILE, now_ns)
        _prune(txn, location.parent, list(names[:-1]), kept, now_ns)
        return
    parent = records.get_attr(txn, location.parent)
    if is_marker(txn, attr.ino):
        remove_xattr(txn, attr.ino, OBJECT, now_ns)
    else:
        require(user_of(txn), parent, WRITE | SEARCH)
    apply_directory_acl(unrestricted(txn), attr, Acl.PUBLIC_READ, now_ns)  # the ACL goes with the key
    if txn.get(keys.xattr(attr.ino, IMPLICIT)) is None:  # its own key was deleted, so it may go
        unrestricted(txn).put(keys.xattr(attr.ino, IMPLICIT), _usual_below(txn, parent))
    _prune(txn, attr.ino, list(names), kept, now_ns)


def _prune(txn: Txn, directory: InodeId, names: list[bytes], kept: int, now_ns: int) -> None:
    """Remove or hide the directory with the key `names` if it is empty, and go on with its parent."""
    with suppress(AccessDenied, NotPermitted):  # raised before any write, for a directory of another user
        while names and records.is_empty(txn, directory) and not is_marker(txn, directory):
            attr, mark = records.get_attr(txn, directory), txn.get(keys.xattr(directory, IMPLICIT))
            if mark is None:
                unrestricted(txn).put(keys.xattr(directory, IMPLICIT), _KEPT)
            if not mark or len(names) <= kept or has_own_settings(txn, attr):
                return
            remove_name(txn, Location(attr.parent, names.pop(), attr), RemovalKind.EMPTY_DIRECTORY, now_ns, _PRUNE)
            directory = attr.parent


def has_own_settings(txn: ReadTxn, directory: Attr) -> bool:
    """Return whether anything but its name would be lost with an empty directory.

    An owner and permissions that it has had since it was marked as a prefix are not its own. Nor are those that equal
    its parent's, which come from `chmod -R`.
    """
    parent, xattrs = records.get_attr(txn, directory.parent), keys.xattrs(directory.ino)
    mark = txn.get(keys.xattr(directory.ino, IMPLICIT))
    return (
        _access_of(directory) not in (mark, _usual_below(txn, parent))
        or directory.replication != parent.replication
        or any(key[len(xattrs) :] != IMPLICIT for key, _ in txn.scan(xattrs, prefix_end(xattrs)))
        or DirectoryRecords(txn).find(directory.ino) is not None
    )


def _usual_below(txn: ReadTxn, parent: Attr) -> bytes:
    """Return the access that is no setting of a subdirectory. A bucket's closed mode is not passed on to new ones."""
    is_closed_bucket = parent.mode & 0o777 == 0o700 and is_in_buckets(txn, parent)
    return _access_of(replace(parent, mode=0o755) if is_closed_bucket else parent)


def _access_of(directory: Attr) -> bytes:
    return records.encode((directory.mode & 0o777, directory.acl, directory.default_acl, directory.uid, directory.gid))
