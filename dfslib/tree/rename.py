"""rename(2), including RENAME_NOREPLACE, RENAME_EXCHANGE and RENAME_WHITEOUT."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from dfslib.errors import CrossesProjects, Exists, InvalidArgument, IsADirectory, NotADirectory, NotEmpty, NotFound
from dfslib.model import Attr, FileType, InodeId
from dfslib.tree import keys, object_index, projects, records, shared_names, teams, volumes
from dfslib.tree.attrs import touch_parent
from dfslib.tree.create import NewInode, create
from dfslib.tree.immutable import require_mutable
from dfslib.tree.keeping import Removal
from dfslib.tree.lookup import is_in_tree, is_within
from dfslib.tree.operations.operation import unrestricted, user_of
from dfslib.tree.transactions.engine import Txn
from dfslib.tree.unlink import rmdir, unlink
from dfslib.tree.versions import Reason


class Name(NamedTuple):
    """A name in a directory."""

    parent: InodeId
    name: bytes


def rename(
    txn: Txn, source: Name, target: Name, now_ns: int, *, noreplace: bool = False,
    whiteout: tuple[int, int] | None = None, uid: int | None = None,
) -> Attr:  # fmt: skip
    """Rename `source` to `target`, atomically replacing an existing target, and return the moved inode.

    `whiteout` is the uid and gid of a whiteout to leave at `source`: the character device 0:0, with which overlayfs
    hides a name of a lower layer. `uid` is that of the calling process on a mount, for the replaced entry's version.

    Raises NotFound; InvalidArgument for the root or a directory moved into itself; Exists with `noreplace`;
    CrossesProjects; VolumeInUse; and IsADirectory, NotADirectory or NotEmpty if the target cannot be replaced.
    """
    moved = _at(txn, source)
    if moved is None:
        raise NotFound
    if source.parent != target.parent:
        records.get_directory(txn, target.parent)
        _require_attached_target(txn, source, target)
        projects.require_same_project(txn, source.parent, target.parent)
        _require_same_team(txn, moved, source, target)
    _require_no_directory_in_bucket(txn, moved, source, target)
    replaced = _at(txn, target)
    if replaced is not None and noreplace:
        raise Exists
    if moved.is_dir and is_within(txn, target.parent, moved.ino):
        raise InvalidArgument("a directory cannot be moved below itself")
    if replaced is not None:
        if replaced.ino == moved.ino:
            return moved
        _remove_target(txn, target, moved, replaced, now_ns, Removal(Reason.REPLACED, uid))
    moved = _move(txn, moved, source, target, now_ns)
    records.delete_dentry(txn, *source, moved.ino)
    moved = _after_move(txn, moved, source, target, uid)
    if whiteout is not None:
        txn.end_step()  # a separate event
        create(txn, *source, NewInode(type=FileType.CHARACTER, mode=0, uid=whiteout[0], gid=whiteout[1]), now_ns)
    return moved


def exchange(txn: Txn, one: Name, other: Name, now_ns: int, uid: int | None = None) -> None:
    """Swap two entries atomically (RENAME_EXCHANGE). Raises NotFound, InvalidArgument."""
    first, second = _at(txn, one), _at(txn, other)
    if first is None or second is None:
        raise NotFound
    _require_attached_target(txn, one, other)
    _require_attached_target(txn, other, one)
    projects.require_same_project(txn, one.parent, other.parent)
    _require_same_team(txn, first, one, other)
    _require_same_team(txn, second, other, one)
    _require_no_directory_in_bucket(txn, first, one, other)
    _require_no_directory_in_bucket(txn, second, other, one)
    for attr, place in ((first, other), (second, one)):
        if attr.is_dir and is_within(txn, place.parent, attr.ino):
            raise InvalidArgument("a directory cannot be moved below itself")
    if first.ino != second.ino:
        records.delete_dentry(txn, *one, first.ino)
        records.delete_dentry(txn, *other, second.ino)
        first, second = _move(txn, first, one, other, now_ns), _move(txn, second, other, one, now_ns)
        _after_move(txn, first, one, other, uid)
        _after_move(txn, second, other, one, uid)


def _after_move(txn: Txn, moved: Attr, source: Name, target: Name, uid: int | None) -> Attr:
    if source.parent != target.parent:
        if moved.is_dir:
            volumes.after_move(txn, moved.ino, target.parent)
        else:
            moved = _change_team(txn, moved, source, target, uid)
    return projects.after_move(txn, moved, target.parent)


def _require_same_team(txn: Txn, moved: Attr, source: Name, target: Name) -> None:
    """Raise CrossesProjects if a directory would enter a team folder, where all that it holds needs another ACL."""
    if moved.is_dir and source.parent != target.parent:
        directory = records.get_directory(txn, target.parent)
        if directory.is_team and teams.is_entering(records.get_directory(txn, source.parent), directory):
            raise CrossesProjects("cannot rename a directory into a team folder: copy and delete instead, as mv does")


def _require_no_directory_in_bucket(txn: Txn, moved: Attr, source: Name, target: Name) -> None:
    """Raise CrossesProjects if a directory would move in, into or out of a versioned bucket: all its keys change."""
    if moved.is_dir and (object_index.enclosing(txn, source.parent) or object_index.enclosing(txn, target.parent)):
        raise CrossesProjects("cannot rename a directory in a versioned bucket: copy and delete instead, as mv does")


def _change_team(txn: Txn, file: Attr, source: Name, target: Name, uid: int | None) -> Attr:
    """Update a file that has entered or left a team folder, and return its attributes."""
    directory, changed = records.get_directory(txn, target.parent), file
    if directory.is_team and teams.is_entering(records.get_directory(txn, source.parent), directory):
        changed = teams.moved_in(file, directory, user_of(txn), uid)
    elif file.is_team and not directory.is_team and file.nlink == 1:
        changed = replace(file, is_team=False)
    if changed is not file:
        records.put_attr(unrestricted(txn), changed)
    return changed


def _require_attached_target(txn: Txn, source: Name, target: Name) -> None:
    """Raise NotFound if the move leads from the tree into a detached tree, where the reaper would delete it.

    This can happen because a program may still be working in a directory that was removed recursively.
    """
    if source.parent == target.parent or next(records.scan_state(txn, keys.DETACHED), None) is None:
        return
    if not is_in_tree(txn, target.parent) and is_in_tree(txn, source.parent):
        raise NotFound("the target directory was removed")


def _at(txn: Txn, place: Name) -> Attr | None:
    if not place.name:
        raise InvalidArgument("the root and '..' cannot be renamed")
    dentry = records.get_dentry(txn, place.parent, place.name)
    return records.named_attr(txn, dentry.ino) if dentry else None


def _remove_target(txn: Txn, target: Name, moved: Attr, replaced: Attr, now_ns: int, how: Removal) -> None:
    if moved.is_dir:
        if not replaced.is_dir:
            raise NotADirectory
        if not records.is_empty(txn, replaced.ino):
            raise NotEmpty
        rmdir(txn, target.parent, target.name, now_ns, how)
    elif replaced.is_dir:
        raise IsADirectory
    else:
        unlink(txn, target.parent, target.name, now_ns, how)


def _move(txn: Txn, attr: Attr, source: Name, target: Name, now_ns: int) -> Attr:
    """Create the entry `target` for `attr` and update both directories. The caller removes the entry `source`.

    Raises NotPermitted for an immutable file.
    """
    require_mutable(attr)
    records.put_dentry(txn, target.parent, target.name, attr.ino, attr.type)
    shared_names.after_move_away(txn, *source, attr.ino, now_ns)
    shared_names.after_naming(txn, *target, attr, now_ns)
    if source.parent == target.parent:
        touch_parent(txn, source.parent, now_ns)
        attr = replace(attr, ctime_ns=now_ns)
    else:
        links = int(attr.is_dir)
        touch_parent(txn, source.parent, now_ns, subdirectories=-links)
        touch_parent(txn, target.parent, now_ns, subdirectories=links)
        attr = replace(attr, parent=target.parent if links else attr.parent, ctime_ns=now_ns)
    records.put_attr(txn, attr)
    return attr
