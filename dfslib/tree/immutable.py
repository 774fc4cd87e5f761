"""Immutable files, which cannot be changed, renamed, linked or removed until the flag is cleared (chattr(1), `i`)."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, NotPermitted
from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys, records
from dfslib.tree.transactions.engine import Txn

_TREE_MAX: Final = 10_000
"""The most entries searched for immutable files before a recursive removal."""
_REMEDY: Final = "an administrator can clear the flag with `dfs chattr -i`"


def require_mutable(attr: Attr) -> None:
    """Raise NotPermitted if the file is immutable."""
    if attr.immutable:
        raise NotPermitted(f"the file is immutable: {_REMEDY}")


def with_immutable(txn: Txn, attr: Attr, *, immutable: bool) -> Attr:
    """Update the list of immutable files, and return the new attributes for the caller to store.

    Raises InvalidArgument unless the inode is a regular file.
    """
    if attr.type is not FileType.FILE:
        raise InvalidArgument("only files can be immutable")
    if immutable:
        records.put_state(txn, keys.immutable(attr.ino))
    else:
        txn.delete(keys.immutable(attr.ino))
    return replace(attr, immutable=immutable)


def clears_immutable(txn: Txn) -> bool:
    """Return whether the transaction has removed the flag from a file, by whichever operation."""
    deleted = (key for key, value in txn.writes.items() if value is None and key.startswith(keys.IMMUTABLES))
    return any(txn.before(key) is not None for key in deleted)


def require_none_below(txn: Txn, directory: InodeId) -> None:
    """Raise NotPermitted if the directory's tree contains an immutable file or is too large to search.

    This returns at once if the cluster has no immutable files.
    """
    if next(records.scan_state(txn, keys.IMMUTABLES), None) is None:
        return
    waiting, seen = [(directory, b"")], 0
    while waiting:
        here, path = waiting.pop()
        for name, dentry in records.scan_dentries(txn, here):
            seen += 1
            if seen > _TREE_MAX:
                raise NotPermitted(
                    f"cannot check a tree of more than {_TREE_MAX} entries for immutable files: "
                    "remove its subdirectories first"
                )
            if dentry.type is FileType.DIRECTORY:
                waiting.append((dentry.ino, path + name + b"/"))
            elif txn.get(keys.immutable(dentry.ino)) is not None:
                text = (path + name).decode("utf-8", "replace")
                raise NotPermitted(f"the file {text!r} in it is immutable: {_REMEDY}")
