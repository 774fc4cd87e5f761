"""POSIX permission checks on an inode's mode bits; see inode(7)."""

from __future__ import annotations

from typing import Final

from dfslib.errors import AccessDenied
from dfslib.model import Attr, User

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
    if user.uid == attr.uid:
        allowed = attr.mode >> 6
    elif attr.gid in user.all_groups:
        allowed = attr.mode >> 3
    else:
        allowed = attr.mode
    return not wanted & ~allowed


def require(user: User | None, attr: Attr, wanted: int) -> None:
    """Raise AccessDenied unless `user` has all permission bits in `wanted`."""
    if not may(user, attr, wanted):
        raise AccessDenied
