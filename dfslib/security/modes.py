"""POSIX permission checks on an inode's mode and ACL; see inode(7) and acl(5)."""

from __future__ import annotations

from typing import Final

from dfslib.errors import AccessDenied
from dfslib.model import INODES_END, Attr, User, is_in_snapshot
from dfslib.security import acl

READ: Final = 4
WRITE: Final = 2
EXECUTE: Final = 1
SEARCH: Final = 1
LIST: Final = READ | SEARCH
"""Listing also needs search permission, because a listing includes attributes."""


def may(user: User | None, attr: Attr, wanted: int) -> bool:
    """Return whether `user` has all permission bits in `wanted`. None means root, which has all."""
    if user is None:
        return True
    if user.closed and (attr.ino % INODES_END if is_in_snapshot(attr.ino) else attr.ino) in user.closed:
        return False
    if user.uid == attr.uid:
        allowed = attr.mode >> 6
    elif attr.acl and attr.mode & 0o070:  # with an empty mask, Linux ignores the ACL
        if attr.is_dir and wanted & READ and wanted != READ:  # separate accesses, which different groups may allow
            return _acl_allows(user, attr, READ) and _acl_allows(user, attr, wanted & ~READ)
        return _acl_allows(user, attr, wanted)
    elif attr.gid in user.all_groups:
        allowed = attr.mode >> 3
    else:
        allowed = attr.mode
    return not wanted & ~allowed


def _acl_allows(user: User, attr: Attr, wanted: int) -> bool:
    """Check the ACL for a user who is not the owner. One entry must grant all of `wanted`."""
    mask, groups, is_in_group = attr.mode >> 3, user.all_groups, False
    for tag, permissions, named in acl.unpack(attr.acl):
        is_granted = not wanted & ~(permissions & mask)
        if tag == acl.USER:
            if named == user.uid:
                return is_granted
        elif (named if tag == acl.GROUP else attr.gid) in groups:
            if is_granted:
                return True
            is_in_group = True
    return not is_in_group and not wanted & ~attr.mode


def require(user: User | None, attr: Attr, wanted: int) -> None:
    """Raise AccessDenied unless `user` has all permission bits in `wanted`."""
    if not may(user, attr, wanted):
        raise AccessDenied
