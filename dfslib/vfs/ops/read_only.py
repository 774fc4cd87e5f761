"""Refuses changes in snapshots before anything is queued or sent, as if they were another, read-only file system."""

from __future__ import annotations

from dfslib.errors import CrossesSnapshot, ReadOnly
from dfslib.model import InodeId, is_in_snapshot


def require_live(ino: InodeId | None) -> None:
    """Raise ReadOnly if the inode belongs to a snapshot."""
    if ino is not None and is_in_snapshot(ino):
        raise ReadOnly("snapshots are read-only")


def require_same_side(source: InodeId, target: InodeId) -> None:
    """Raise CrossesSnapshot if only one of the inodes of a link or rename belongs to a snapshot."""
    if is_in_snapshot(source) != is_in_snapshot(target):
        raise CrossesSnapshot("files cannot be linked or moved between a snapshot and the live tree: copy them")
