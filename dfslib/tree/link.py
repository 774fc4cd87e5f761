"""Hard links: link(2)."""

from __future__ import annotations

from msgspec.structs import replace

from dfslib.errors import Exists, NotFound, NotPermitted, TooManyLinks
from dfslib.model import Attr, InodeId
from dfslib.tree import keys, projects, records, shared_names
from dfslib.tree.attrs import touch_parent
from dfslib.tree.create import LINKABLE
from dfslib.tree.immutable import require_mutable
from dfslib.tree.transactions.engine import Txn

_LINKS_MAX = 65000
"""The limit of ext4, which programs are known to handle."""


def link(txn: Txn, ino: InodeId, parent: InodeId, name: bytes, now_ns: int) -> Attr:
    """Create the entry `name` in `parent` as a hard link to `ino`, which may be a file from `create_unnamed`.

    Raises NotPermitted for a directory or an immutable file, Exists, TooManyLinks, CrossesProjects, and NotFound or
    NotADirectory for the parent.
    """
    attr = records.get_attr(txn, ino)
    if not attr.nlink and txn.get(keys.orphan(ino)) != LINKABLE:
        raise NotFound("cannot link to a file that was removed, even while it is open")
    directory = records.get_directory(txn, parent)
    if not name or records.get_stored_dentry(txn, parent, name) is not None:
        raise Exists
    if attr.is_dir:
        raise NotPermitted("cannot create a hard link to a directory")
    require_mutable(attr)
    if attr.nlink >= _LINKS_MAX:
        raise TooManyLinks
    attr = projects.for_link(txn, attr, directory)
    if not attr.nlink:
        txn.delete(keys.orphan(ino))
    attr = replace(attr, nlink=attr.nlink + 1, ctime_ns=now_ns)
    records.put_attr(txn, attr)
    records.put_dentry(txn, parent, name, ino, attr.type)
    shared_names.after_naming(txn, parent, name, attr, now_ns)
    touch_parent(txn, parent, now_ns)
    return projects.after_move(txn, attr, parent)
