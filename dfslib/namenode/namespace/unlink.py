"""Removal of names: unlink(2), rmdir(2), and of whole trees in one step.

A tree is first cut off, which is one small transaction however large it is; what was cut off is reaped
afterwards in batches. So a recursive delete is atomic for everyone who looks, and blocks nobody. A file whose
last name goes is an orphan first: programs that have it open go on with it, and it is freed after the last one.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, IsADirectory, NotADirectory, NotEmpty, NotFound
from dfslib.model import Attr, FileType, InodeId
from dfslib.namenode.metadata.engine import ReadTxn, Txn, prefix_end
from dfslib.namenode.namespace import keys, records
from dfslib.namenode.namespace.attrs import touch_parent
from dfslib.namenode.namespace.content import release_content
from dfslib.namenode.namespace.immutable import require_mutable, require_none_below

_WRITES_MAX: Final = 20_000
"""Behind so many keys a transaction frees no further file: those of a thousand files with a block each are fewer."""
_EXTENTS_MAX: Final = 1000
"""Of one file in a transaction: some 30 ms of the writer's time where each has a block of its own."""


def unlink(txn: Txn, parent: InodeId, name: bytes, now_ns: int) -> None:
    """Remove a name that is no directory's. Raises NotFound, IsADirectory, NotPermitted."""
    attr = _named(txn, parent, name)
    if attr.is_dir:
        raise IsADirectory
    require_mutable(attr)
    records.delete_dentry(txn, parent, name)
    touch_parent(txn, parent, now_ns)
    drop_link(txn, attr, now_ns)


def rmdir(txn: Txn, parent: InodeId, name: bytes, now_ns: int) -> None:
    """Remove an empty directory. Raises NotFound, NotADirectory, NotEmpty, InvalidArgument for the root."""
    attr = _named(txn, parent, name)
    if not attr.is_dir:
        raise NotADirectory
    if not records.is_empty(txn, attr.ino):
        raise NotEmpty
    records.delete_dentry(txn, parent, name)
    touch_parent(txn, parent, now_ns, subdirectories=-1)
    _delete_directory(txn, attr)


def detach(txn: Txn, parent: InodeId, name: bytes, now_ns: int) -> None:
    """Remove a name with all that is below it. Raises NotFound, InvalidArgument for the root, NotPermitted."""
    attr = _named(txn, parent, name)
    if not attr.is_dir:
        unlink(txn, parent, name, now_ns)
    elif records.is_empty(txn, attr.ino):
        rmdir(txn, parent, name, now_ns)
    else:
        require_none_below(txn, attr.ino)
        records.delete_dentry(txn, parent, name)
        touch_parent(txn, parent, now_ns, subdirectories=-1)
        records.put_state(txn, keys.detached(attr.ino))


def reap(txn: Txn, limit: int, now_ns: int) -> int:
    """Free up to `limit` names of the trees that were cut off; how many it did, 0 when none are left."""
    done = 0
    for number, _ in records.scan_state(txn, keys.DETACHED):
        if done >= limit:
            break
        directory = records.get_attr(txn, InodeId(number))
        moved = 0
        for name, dentry in islice(records.scan_dentries(txn, directory.ino), limit - done):
            records.delete_dentry(txn, directory.ino, name)
            if dentry.type is FileType.DIRECTORY:
                records.put_state(txn, keys.detached(dentry.ino))
                moved += 1
            else:
                drop_link(txn, records.named_attr(txn, dentry.ino), now_ns)
            done += 1
        if done < limit:
            _delete_directory(txn, directory)
            txn.delete(keys.detached(directory.ino))
            done += 1
        elif moved:
            records.put_attr(txn, replace(directory, nlink=directory.nlink - moved))
    return done


def drop_link(txn: Txn, attr: Attr, now_ns: int) -> None:
    """One name less for an inode that is no directory. With the last one a file becomes an orphan, and anything
    else goes at once."""
    if attr.nlink > 1 or attr.type is FileType.FILE:
        records.put_attr(txn, replace(attr, nlink=attr.nlink - 1, ctime_ns=now_ns))
        if attr.nlink == 1:
            records.put_state(txn, keys.orphan(attr.ino))
        return
    _delete_file(txn, attr.ino)


def closed_orphans(txn: ReadTxn, limit: int, is_open: Container[InodeId]) -> list[InodeId]:
    """Up to `limit` files that have no name, are not open and are not unfinished uploads."""
    orphans = (InodeId(number) for number, _ in records.scan_state(txn, keys.ORPHANS))
    return list(islice((ino for ino in orphans if ino not in is_open and txn.get(keys.upload(ino)) is None), limit))


def free_orphans(txn: Txn, limit: int, is_open: Container[InodeId], among: Container[InodeId] | None = None) -> int:
    """Free some of `closed_orphans`, fewer where they have many blocks; how many, counting those that are so large
    that a part is left for the next call. `among`: no others than these."""
    done = 0
    for ino in closed_orphans(txn, limit, is_open):
        if len(txn.writes) > _WRITES_MAX:
            break
        if among is None or ino in among:
            done += 1
            if not free_orphan(txn, ino):
                break
    return done


def free_orphan(txn: Txn, ino: InodeId) -> bool:
    """Free a file that has no name. False if it is so large that a part is left for another transaction."""
    if not release_content(txn, ino, _EXTENTS_MAX):
        return False
    _delete_file(txn, ino)
    txn.delete(keys.orphan(ino))
    return True


def _delete_file(txn: Txn, ino: InodeId) -> None:
    _delete_inode(txn, ino)
    records.add_totals(txn, files=-1)


def _delete_directory(txn: Txn, attr: Attr) -> None:
    if txn.get(keys.export(attr.ino)) is not None:
        txn.delete(keys.export(attr.ino))  # the files stay where they are
    _delete_inode(txn, attr.ino)
    records.add_totals(txn, directories=-1)


def _delete_inode(txn: Txn, ino: InodeId) -> None:
    for key, _ in txn.scan(keys.xattrs(ino), prefix_end(keys.xattrs(ino))):
        txn.delete(key)
    records.delete_attr(txn, ino)


def _named(txn: Txn, parent: InodeId, name: bytes) -> Attr:
    if not name:
        raise InvalidArgument("the path names no entry of a directory")
    dentry = records.get_dentry(txn, parent, name)
    if dentry is None:
        raise NotFound
    return records.named_attr(txn, dentry.ino)
