"""Files that nobody changes, renames, links or removes until that is taken back: chattr(1), `i`."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, NotPermitted
from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.metadata.engine import Txn
from dfslib.namenode.namespace import keys, records

_TREE_MAX: Final = 10_000
"""Names that are looked at before a tree is removed in one step."""


def require_mutable(attr: Attr) -> None:
    """Raises NotPermitted."""
    if attr.immutable:
        raise NotPermitted("the file is immutable: an administrator can clear the flag with `dfs chattr -i`")


def with_immutable(txn: Txn, attr: Attr, *, immutable: bool) -> Attr:
    """The attributes, which are to be stored. Raises InvalidArgument for what is no file."""
    if attr.type is not FileType.FILE:
        raise InvalidArgument("only files can be immutable")
    if immutable:
        records.put_state(txn, keys.immutable(attr.ino))
    else:
        txn.delete(keys.immutable(attr.ino))
    return replace(attr, immutable=immutable)


def clears_immutable(txn: Txn) -> bool:
    """Return whether the transaction has removed the flag from a file, by whichever operation."""
    return any(
        value is None and key.startswith(keys.IMMUTABLES) and txn.before(key) is not None
        for key, value in txn.writes.items()
    )


def require_none_below(txn: Txn, directory: InodeId) -> None:
    """Raises NotPermitted where something is immutable that would go with the directory. Costs nothing where nothing is
    immutable at all."""
    if next(records.scan_state(txn, keys.IMMUTABLES), None) is None:
        return
    waiting, seen = [directory], 0
    while waiting:
        for _, dentry in records.scan_dentries(txn, waiting.pop()):
            seen += 1
            if seen > _TREE_MAX:
                raise NotPermitted(
                    f"some files are immutable, and more than {_TREE_MAX} names are not looked at: remove some first"
                )
            if dentry.type is FileType.DIRECTORY:
                waiting.append(dentry.ino)
            elif txn.get(keys.immutable(dentry.ino)) is not None:
                require_mutable(records.named_attr(txn, dentry.ino))
