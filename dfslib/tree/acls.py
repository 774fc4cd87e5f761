"""How POSIX ACLs are stored in an inode, changed and inherited (acl(5)). security/modes.py evaluates them.

The entries for the owner, the mask and others are the three classes of the mode, and are stored only there. So chmod(2)
changes them without touching `Attr.acl`, which holds the remaining entries.
"""

from __future__ import annotations

import stat
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from dfslib.errors import AccessDenied, NotSupported
from dfslib.model import Attr, FileType, InodeId
from dfslib.security import acl
from dfslib.security.acl import MASK, OTHER, OWNER, OWNING_GROUP, AclEntry, is_private, team_mode
from dfslib.tree import records
from dfslib.tree.transactions.engine import ReadTxn

_SPECIAL_BITS: Final = 0o7000


def with_acl(attr: Attr, name: bytes, value: bytes, *, clear_setgid: bool = False) -> Attr:
    """Return the attributes with the ACL `name` replaced, or removed if `value` is empty.

    A new access ACL also sets the mode. Raises InvalidArgument, NoSpace, NotSupported for a symbolic link, and
    AccessDenied for a default ACL on anything but a directory, as Linux does.
    """
    if attr.type is FileType.SYMLINK:
        raise NotSupported("a symbolic link cannot have an ACL")
    entries = acl.parse(value)
    if attr.is_team and not any(entry.tag == MASK for entry in entries):  # as cp -p and mv do, to set only a mode
        if name == acl.DEFAULT_XATTR or not entries:
            return attr
        return replace(attr, mode=chmod_mode(attr, attr.mode & _SPECIAL_BITS | _split(entries)[0]))
    if name == acl.DEFAULT_XATTR:
        if entries and not attr.is_dir:
            raise AccessDenied("only a directory can have a default ACL")
        return replace(attr, default_acl=acl.pack(entries) if entries else b"")
    if not entries:
        return replace(attr, acl=b"")
    permissions, extended = _split(entries)
    special = attr.mode & _SPECIAL_BITS & ~(stat.S_ISGID if clear_setgid else 0)
    return replace(attr, mode=special | permissions, acl=extended)


def chmod_mode(attr: Attr, mode: int) -> int:
    """Return the mode that chmod(2) on a mount gives an inode.

    In a team folder it can make a file private, but not read-only for the team alone. Otherwise `cp -p`, `rsync -a`,
    `tar x` and file managers would do that to everything that they bring.
    """
    if not attr.is_team:
        return mode
    return (mode if is_private(mode) else team_mode(mode)) | (stat.S_ISGID if attr.is_dir else 0)


def inherit(directory: Attr, mode: int, umask: int) -> tuple[int, bytes]:
    """Return the mode and `Attr.acl` of a new inode. The directory's default ACL, if any, replaces the umask."""
    if not directory.default_acl:
        return mode & ~umask, b""
    if directory.is_team and not is_private(mode):
        mode = team_mode(mode)
    permissions, extended = _split(list(acl.unpack(directory.default_acl)))
    return mode & (_SPECIAL_BITS | permissions), extended


def limited_mode(txn: ReadTxn, directory: InodeId, mode: int | None, umask: int | None) -> int | None:
    """Return the mode for an upload. With a umask, it is limited like that of a new file; without, it is exact."""
    if mode is None or umask is None:
        return mode
    return inherit(records.get_directory(txn, directory), mode, umask)[0]


def _split(entries: Sequence[AclEntry]) -> tuple[int, bytes]:
    """Split a valid ACL into the permission bits of a mode and the value of `Attr.acl`."""
    bits = {entry.tag: entry.permissions for entry in entries}
    permissions = bits[OWNER] << 6 | bits.get(MASK, bits[OWNING_GROUP]) << 3 | bits[OTHER]
    if MASK not in bits:
        return permissions, b""
    return permissions, acl.pack(entry for entry in entries if entry.tag not in (OWNER, MASK, OTHER))
