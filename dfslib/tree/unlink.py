"""Removal of files, directories and whole trees: unlink(2), rmdir(2) and recursive delete.

A tree is first detached, in one small transaction whatever its size, and then reaped in batches. So a recursive delete
is atomic and blocks nobody. A file that loses its last name becomes an orphan: programs that have it open keep using
it. After the last close it is freed, or sealed if it is a version (versions.py).
"""

from __future__ import annotations

import sys
from collections.abc import Container
from itertools import islice
from typing import Final

from msgspec.structs import replace

from dfslib.errors import InvalidArgument, IsADirectory, NotADirectory, NotEmpty, NotFound
from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys, projects, records, shared_names, versions, volumes
from dfslib.tree.attrs import touch_parent
from dfslib.tree.content import release_content
from dfslib.tree.immutable import require_mutable, require_none_below
from dfslib.tree.keeping import DELETE, Reaping, Removal, keep_entry, keep_tree
from dfslib.tree.transactions.engine import ReadTxn, Txn, prefix_end

_EXTENTS_MAX: Final = 1000
"""Extents freed per transaction: about 30 ms of the writer thread if each has its own block."""
_XATTRS_MAX: Final = 2000
"""Extended attributes freed per transaction. A multipart upload has one for each of up to 10,000 parts."""


def unlink(txn: Txn, parent: InodeId, name: bytes, now_ns: int, how: Removal = DELETE) -> None:
    """Remove a directory entry that is not a directory. Raises NotFound, IsADirectory, NotPermitted."""
    attr = _named(txn, parent, name)
    if attr.is_dir:
        raise IsADirectory
    require_mutable(attr)
    records.delete_dentry(txn, parent, name, attr.ino)
    shared_names.after_unlink(txn, parent, name, attr.ino, now_ns)
    touch_parent(txn, parent, now_ns)
    keep_entry(parent, name, attr, now_ns, how)
    drop_link(txn, attr, now_ns)


def rmdir(txn: Txn, parent: InodeId, name: bytes, now_ns: int, how: Removal = DELETE) -> None:
    """Remove an empty directory. Raises NotFound, NotADirectory, NotEmpty, InvalidArgument for the root."""
    attr = _named(txn, parent, name)
    if not attr.is_dir:
        raise NotADirectory
    if not records.is_empty(txn, attr.ino):
        raise NotEmpty
    records.delete_dentry(txn, parent, name, attr.ino)
    touch_parent(txn, parent, now_ns, subdirectories=-1)
    keep_entry(parent, name, attr, now_ns, how)
    _delete_directory(txn, attr)


def detach(txn: Txn, parent: InodeId, name: bytes, now_ns: int, how: Removal = DELETE) -> None:
    """Remove an entry recursively, leaving a non-empty directory for `reap` to free.

    Raises NotFound, NotPermitted, and InvalidArgument for the root.
    """
    attr = _named(txn, parent, name)
    if not attr.is_dir:
        unlink(txn, parent, name, now_ns, how)
    elif records.is_empty(txn, attr.ino):
        rmdir(txn, parent, name, now_ns, how)
    else:
        require_none_below(txn, attr.ino)
        projects.before_detach(txn, attr.ino, parent)
        records.delete_dentry(txn, parent, name, attr.ino)
        touch_parent(txn, parent, now_ns, subdirectories=-1)
        records.put_state(txn, keys.detached(attr.ino))
        keep_tree(parent, name, attr, how)


def reap(txn: Txn, limit: int, now_ns: int) -> int:
    """Free up to `limit` entries of detached trees, and return how many were freed (0 if none are left)."""
    done = 0
    for number, _ in records.scan_state(txn, keys.DETACHED):
        if done >= limit:
            break
        done += _reap_directory(txn, InodeId(number), limit - done, now_ns)
    return done


def reap_tree(txn: Txn, directory: InodeId, now_ns: int) -> None:
    """Free a small tree that has just been detached, so that no program can go on creating files in it."""
    if txn.get(keys.detached(directory)) is not None:
        below = [entry.ino for _, entry in records.scan_dentries(txn, directory) if entry.type is FileType.DIRECTORY]
        _reap_directory(txn, directory, sys.maxsize, now_ns)
        for ino in below:
            reap_tree(txn, ino, now_ns)


def _reap_directory(txn: Txn, ino: InodeId, limit: int, now_ns: int) -> int:
    """Remove up to `limit` entries of a detached directory, itself included, and return how many."""
    directory, done, moved = records.get_attr(txn, ino), 0, 0
    reaping = Reaping(txn, ino)
    for name, dentry in islice(records.scan_dentries(txn, ino), limit):
        reaping.keep(name, attr := records.named_attr(txn, dentry.ino))
        records.delete_dentry(txn, ino, name, dentry.ino)
        if dentry.type is FileType.DIRECTORY:
            projects.before_detach(txn, dentry.ino, ino)
            records.put_state(txn, keys.detached(dentry.ino))
            moved += 1
        else:
            drop_link(txn, attr, now_ns)
        done += 1
    if done < limit:
        reaping.finish()
        _delete_directory(txn, directory)
        txn.delete(keys.detached(ino))
        return done + 1
    if moved:
        records.put_attr(txn, replace(directory, nlink=directory.nlink - moved))
    return done


def drop_link(txn: Txn, attr: Attr, now_ns: int) -> None:
    """Decrement the link count of a non-directory. At zero, a regular file becomes an orphan; others are deleted."""
    if attr.nlink > 1 or attr.type is FileType.FILE:
        attr = replace(attr, nlink=attr.nlink - 1, ctime_ns=now_ns)
        records.put_attr(txn, attr)
        if attr.nlink:
            projects.after_unlink(txn, attr)
        else:
            records.put_state(txn, keys.orphan(attr.ino))
        return
    _delete_inode(txn, attr.ino)
    records.add_totals(txn, files=-1)


def closed_orphans(txn: ReadTxn, limit: int, is_open: Container[InodeId]) -> list[InodeId]:
    """Return up to `limit` orphans that are neither open, unfinished uploads, nor kept for a volume."""
    found: list[InodeId] = []
    kept: Container[InodeId] | None = None  # read late, because most calls find no orphan
    for key, _ in txn.scan(keys.ORPHANS, prefix_end(keys.ORPHANS)):
        if len(found) == limit:
            break
        if (ino := InodeId(keys.state_id(key))) not in is_open and txn.get(keys.upload(ino)) is None:
            kept = volumes.kept_orphans(txn) if kept is None else kept
            if ino not in kept:
                found.append(ino)
    return found


def free_orphans(txn: Txn, limit: int, is_open: Container[InodeId], among: Container[InodeId] | None = None) -> int:
    """Free up to `limit` closed orphans, or fewer if they have many blocks, and return how many.

    The count includes a file so large that part of it is left for the next call. If `among` is given, only those files
    are freed.
    """
    orphans = [ino for ino in closed_orphans(txn, limit, is_open) if among is None or ino in among]
    return min(_free(txn, orphans) + 1, len(orphans))


def free_orphan(txn: Txn, ino: InodeId) -> bool:
    """Free a file that has no name. False if it is so large that a part is left for another transaction."""
    return _free(txn, [ino]) == 1


def _free(txn: Txn, orphans: list[InodeId]) -> int:
    """Free as many of the sorted orphans as one transaction may, and return the number that are gone or sealed.

    They are freed together, because small files share blocks, whose records then change only once.
    """
    kept = {ino: key for ino in orphans if (key := txn.get(keys.version_id(ino))) is not None}
    if kept:
        files = [replace(records.named_attr(txn, ino), parent=keys.versioned_parent(key)) for ino, key in kept.items()]
        versions.seal(txn, files)
        if not (orphans := [ino for ino in orphans if ino not in kept]):
            return len(kept)
    for count, (ino, key, _) in enumerate(records.scan_owned(txn, keys.xattrs, orphans)):
        if count == _XATTRS_MAX:
            orphans = orphans[: orphans.index(ino)]
            break
        txn.delete(key)
    if (unfinished := release_content(txn, orphans, _EXTENTS_MAX)) is not None:
        orphans = orphans[: orphans.index(unfinished)]
    for ino in orphans:
        records.delete_attr(txn, ino)
        txn.delete(keys.orphan(ino))
    if orphans:
        records.add_totals(txn, files=-len(orphans))
    return len(kept) + len(orphans)


def _delete_directory(txn: Txn, attr: Attr) -> None:
    if txn.get(keys.export(attr.ino)) is not None:
        txn.delete(keys.export(attr.ino))  # the files stay where they are
    if attr.project == attr.ino:
        projects.delete_project(txn, attr.ino)
    _delete_inode(txn, attr.ino)
    records.add_totals(txn, directories=-1)


def _delete_inode(txn: Txn, ino: InodeId) -> None:
    for key, _ in txn.scan(keys.xattrs(ino), prefix_end(keys.xattrs(ino))):
        txn.delete(key)
    records.delete_attr(txn, ino)


def _named(txn: Txn, parent: InodeId, name: bytes) -> Attr:
    if not name:
        raise InvalidArgument("cannot remove the root or a path that ends in '..'")
    dentry = records.get_dentry(txn, parent, name)
    if dentry is None:
        raise NotFound
    return records.named_attr(txn, dentry.ino)
