"""Inode creation: open(2) with O_CREAT or O_TMPFILE, mkdir(2), symlink(2), mknod(2)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from dfslib.errors import Exists, InvalidArgument, NameTooLong, NotADirectory, NotFound
from dfslib.model import PATH_MAX, ROOT, SNAPSHOTS, Attr, FileType, InodeId
from dfslib.security.acl import team_mode
from dfslib.tree import keys, projects, records, shared_names
from dfslib.tree.acls import inherit
from dfslib.tree.attrs import touch_directory
from dfslib.tree.exports import require_entries
from dfslib.tree.lookup import TreePath, resolve
from dfslib.tree.transactions.engine import Txn

_SETGID = 0o2000
LINKABLE: Final = records.encode(2)
"""The value of an orphan's key if the file has never had a name. No other orphan may get one."""


class NewInode(msgspec.Struct, frozen=True, kw_only=True):
    """The attributes of an inode to create.

    If `replication` is None, it is inherited from the directory. `ino` is a reserved number, or 0 to allocate one.
    `umask` is removed from `mode`, unless the directory has a default ACL. If `is_copied`, the mode is that of an
    upload's source, and does not make the inode private in a team folder.
    """

    type: FileType
    mode: int
    umask: int = 0
    uid: int = 0
    gid: int = 0
    rdev: int = 0
    target: bytes = b""
    replication: int | None = None
    ino: InodeId = InodeId(0)
    is_copied: bool = False


DEFAULT_FILE: Final = NewInode(type=FileType.FILE, mode=0o666, umask=0o022)
DEFAULT_DIRECTORY: Final = NewInode(type=FileType.DIRECTORY, mode=0o777, umask=0o022)
"""What a request without a mode creates: the same as a shell with the usual umask."""


def create(txn: Txn, parent: InodeId, name: bytes, new: NewInode, now_ns: int) -> Attr:
    """Create an inode and its directory entry.

    In a setgid directory the inode inherits the group, and a subdirectory also the setgid bit (mkdir(2)). Raises
    Exists, InvalidArgument, NameTooLong, and NotFound or NotADirectory for the parent.
    """
    directory = records.get_directory(txn, parent)
    if not name or records.get_stored_dentry(txn, parent, name) is not None:
        raise Exists
    attr = _store_inode(txn, directory, new, now_ns, nlink=2 if new.type is FileType.DIRECTORY else 1)
    records.put_dentry(txn, parent, name, attr.ino, attr.type)
    shared_names.after_naming(txn, parent, name, attr, now_ns)
    touch_directory(txn, directory, now_ns, subdirectories=int(attr.is_dir))
    return attr


def create_unnamed(txn: Txn, parent: InodeId, new: NewInode, now_ns: int) -> Attr:
    """Create a regular file without a name (O_TMPFILE). It inherits from `parent` as in `create`.

    The file is an orphan: it is freed once nobody has it open, unless it is linked first. Raises InvalidArgument, and
    NotFound, NotADirectory or Exported for the parent.
    """
    directory = records.get_directory(txn, parent)
    require_entries(txn, parent)
    attr = _store_inode(txn, directory, new, now_ns, nlink=0)
    txn.put(keys.orphan(attr.ino), LINKABLE)
    return attr


def _store_inode(txn: Txn, directory: Attr, new: NewInode, now_ns: int, *, nlink: int) -> Attr:
    """Validate and store a new inode, with what it inherits from `directory`."""
    if not 0 <= new.mode <= 0o7777:
        raise InvalidArgument("the mode must be between 0 and 7777 (octal)")
    numbers = new.uid, new.gid, new.rdev
    if min(numbers) < 0 or max(numbers) >= 1 << 32:  # the kernel cannot represent larger ones
        raise InvalidArgument("the uid, gid and device number must fit in 32 bits")
    if len(new.target) >= PATH_MAX:
        raise NameTooLong(f"the target of a symbolic link must be shorter than {PATH_MAX} bytes")
    if (new.type is FileType.SYMLINK) != bool(new.target) or b"\0" in new.target:
        raise InvalidArgument("a symbolic link needs a non-empty target without NUL; other file types take no target")
    is_dir = new.type is FileType.DIRECTORY
    inherits = bool(directory.mode & _SETGID)
    mode = team_mode(new.mode) if new.is_copied and directory.is_team else new.mode
    mode, acl = (mode, b"") if new.type is FileType.SYMLINK else inherit(directory, mode, new.umask)
    attr = Attr(
        ino=_reserved(txn, new.ino) if new.ino else records.next_inode(txn),
        type=new.type,
        mode=mode | (_SETGID if inherits and is_dir else 0),
        uid=new.uid,
        gid=directory.gid if inherits else new.gid,
        nlink=nlink,
        size=len(new.target),
        atime_ns=now_ns,
        mtime_ns=now_ns,
        ctime_ns=now_ns,
        version=now_ns // 1000,
        rdev=new.rdev,
        parent=directory.ino if is_dir else InodeId(0),
        target=new.target,
        replication=directory.replication if new.replication is None else new.replication,
        btime_ns=now_ns,
        acl=acl,
        default_acl=directory.default_acl if is_dir else b"",
        project=projects.inherited(txn, directory) if nlink else projects.wanted(txn, directory),
        is_team=directory.is_team and new.type is not FileType.SYMLINK,
    )
    records.put_attr(txn, attr)
    records.add_totals(txn, files=int(not is_dir), directories=int(is_dir))
    return attr


def _reserved(txn: Txn, ino: InodeId) -> InodeId:
    """Return `ino`. Raises InvalidArgument if it is in use or has not been allocated yet."""
    if ino > records.last_inode(txn) or records.find_attr(txn, ino) is not None:
        raise InvalidArgument(f"inode number {ino} is in use or was not reserved")
    return ino


def make_root(txn: Txn, now_ns: int) -> None:
    """Create the root directory of a new file system."""
    root = Attr(
        ROOT, FileType.DIRECTORY, 0o755, nlink=2, atime_ns=now_ns, mtime_ns=now_ns, ctime_ns=now_ns, parent=ROOT,
        btime_ns=now_ns,
    )  # fmt: skip
    records.put_attr(txn, root)


def make_directories(txn: Txn, names: Sequence[bytes], now_ns: int, *, for_setting: bool = False) -> InodeId:
    """Create the directory at the path `names` and its missing ancestors (mkdir -p), and return its inode number.

    Symbolic links in the path are followed. Raises NotADirectory if a component is not a directory.
    `for_setting`: the path is that of a token, quota or the like, so a missing `.snapshots` raises NotFound.
    """
    directory = records.get_directory(txn, ROOT)
    for depth, name in enumerate(names, 1):
        if name == b"..":
            directory = records.get_directory(txn, directory.parent)
            continue
        parent = directory.ino
        dentry = records.get_dentry(txn, parent, name)
        found = records.named_attr(txn, dentry.ino) if dentry else None
        if found and found.type is FileType.SYMLINK:
            parent, name, found = resolve(txn, TreePath(names[:depth]))  # the link's target
        if for_setting and found is None and name == SNAPSHOTS:  # a real directory would hide the snapshots
            raise NotFound("the directory is in no snapshot yet: create the snapshot first")
        directory = found or create(txn, parent, name, DEFAULT_DIRECTORY, now_ns)
        if not directory.is_dir:
            raise NotADirectory
    return directory.ino
