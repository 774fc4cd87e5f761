"""Keeps the last attributes of the directories, symbolic links and special files that the kernel holds.

Programs can still use such an inode after its removal, and the kernel does not report which ones they do use: a working
directory, an open FIFO, or a link that a path walk has just found.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, FileType, InodeId

_LATEST: Final = 1 << 13
"""This many recent entries may still be in flight to the kernel: twice the longest page of a listing."""


class LastAttributes:
    """`is_known` returns whether the kernel holds an inode."""

    def __init__(self, is_known: Callable[[InodeId], bool]) -> None:
        self._is_known = is_known
        self._attrs: dict[InodeId, Attr] = {}
        self._prune_at = 2 * _LATEST

    def give(self, attr: Attr) -> None:
        """Record an inode that is being returned to the kernel, unless it is a regular file.

        The kernel uses only part of a listing and never sends a forget for the rest, so old entries are pruned here.
        """
        if attr.type is FileType.FILE:
            return
        self.forget(attr.ino)
        self._attrs[attr.ino] = attr
        if len(self._attrs) > self._prune_at:
            for ino in list(self._attrs)[:-_LATEST]:
                if not self._is_known(ino):
                    self.forget(ino)
            self._prune_at = 2 * len(self._attrs)

    def get(self, ino: InodeId) -> Attr | None:
        return self._attrs.get(ino)

    def is_directory(self, ino: InodeId) -> bool:
        return (attr := self._attrs.get(ino)) is not None and attr.is_dir

    def renew(self, attr: Attr) -> None:
        """Update the attributes if the inode is recorded."""
        if attr.ino in self._attrs:
            self._attrs[attr.ino] = attr

    def forget(self, ino: InodeId) -> None:
        """Drop an inode that the kernel has forgotten."""
        self._attrs.pop(ino, None)

    def as_removed(self, ino: InodeId) -> Attr | None:
        """Return the last attributes with a link count of 0, or None if the inode is not recorded."""
        attr = self._attrs.get(ino)
        return None if attr is None else replace(attr, nlink=0)
