"""Keeps the last attributes of the directories that the kernel holds.

A removed directory can still be examined by a program that works in it, and the kernel does not report which those are.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, InodeId

_LATEST: Final = 1 << 13
"""This many recent entries may still be in flight to the kernel: twice the longest page of a listing."""


class DirectoryAttributes:
    """`is_known` returns whether the kernel holds an inode."""

    def __init__(self, is_known: Callable[[InodeId], bool]) -> None:
        self._is_known = is_known
        self._attrs: dict[InodeId, Attr] = {}
        self._prune_at = 2 * _LATEST

    def give(self, attr: Attr) -> None:
        """Record a directory that is being returned to the kernel.

        The kernel uses only part of a listing and never sends a forget for the rest, so old entries are pruned here.
        """
        self.forget(attr.ino)
        self._attrs[attr.ino] = attr
        if len(self._attrs) > self._prune_at:
            for ino in list(self._attrs)[:-_LATEST]:
                if not self._is_known(ino):
                    self.forget(ino)
            self._prune_at = 2 * len(self._attrs)

    def has(self, ino: InodeId) -> bool:
        return ino in self._attrs

    def renew(self, attr: Attr) -> None:
        """Update the attributes if the inode is one of the recorded directories."""
        if attr.ino in self._attrs:
            self._attrs[attr.ino] = attr

    def forget(self, ino: InodeId) -> None:
        """Drop a directory that the kernel has forgotten."""
        self._attrs.pop(ino, None)

    def as_removed(self, ino: InodeId) -> Attr | None:
        """Return the last attributes with a link count of 0, or None if the inode is not recorded."""
        attr = self._attrs.get(ino)
        return None if attr is None else replace(attr, nlink=0)
