"""Server-side file copy: the target shares the source's blocks."""

from __future__ import annotations

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, IsADirectory, NotFound
from dfslib.model import Attr, FileType
from dfslib.tree import records
from dfslib.tree.content import share_content
from dfslib.tree.create import NewInode, create
from dfslib.tree.lookup import Location
from dfslib.tree.transactions.engine import Txn


def copy(txn: Txn, source: Location, target: Location, now_ns: int) -> Attr:
    """Create or overwrite the file at `target` with the content of the file at `source`.

    A new file gets the mode, ACL, owner and replication of the source. If the source has no ACL, the directory's
    default ACL applies. Raises NotFound, IsADirectory, and InvalidArgument if either is a special file or both are the
    same file.
    """
    file = source.attr
    if file is None:
        raise NotFound
    if file.is_dir or (target.attr and target.attr.is_dir):
        raise IsADirectory
    if file.type is not FileType.FILE:
        raise InvalidArgument("not a regular file")
    made = target.attr
    if made is None:
        new = NewInode(type=FileType.FILE, mode=file.mode, uid=file.uid, gid=file.gid, replication=file.replication)
        made = create(txn, target.parent, target.name, new, now_ns)
        if file.acl:  # without it, the owning group would get the rights of the mask
            records.put_attr(txn, replace(made, mode=file.mode, acl=file.acl))
    elif made.ino == file.ino:
        raise InvalidArgument("the source and the target are the same file")
    share_content(txn, file.ino, made.ino, now_ns)
    return records.get_attr(txn, made.ino)
