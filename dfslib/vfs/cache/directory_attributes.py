"""The last attributes of directories that the kernel knows. It does not tell in which ones programs work, and those
can be looked at after they were removed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from dfslib.model import Attr, InodeId

_LATEST: Final = 1 << 13
"""These may be on their way to the kernel: twice the longest listing that is given at once."""


class GivenDirectories:
    """`is_known`: to the kernel."""

    def __init__(self, is_known: Callable[[InodeId], bool]) -> None:
        self._is_known = is_known
        self._attrs: dict[InodeId, Attr] = {}
        self._most = 2 * _LATEST

    def give(self, attr: Attr) -> None:
        """Of a listing the kernel takes only some, and never says that it has forgotten the others."""
        self.forget(attr.ino)
        self._attrs[attr.ino] = attr
        if len(self._attrs) > self._most:
            for ino in list(self._attrs)[:-_LATEST]:
                if not self._is_known(ino):
                    self.forget(ino)
            self._most = 2 * len(self._attrs)

    def has(self, ino: InodeId) -> bool:
        return ino in self._attrs

    def renew(self, attr: Attr) -> None:
        """The namenode has told this, of any inode."""
        if attr.ino in self._attrs:
            self._attrs[attr.ino] = attr

    def forget(self, ino: InodeId) -> None:
        """The kernel has."""
        self._attrs.pop(ino, None)

    def as_removed(self, ino: InodeId) -> Attr | None:
        """None where it is none of them."""
        attr = self._attrs.get(ino)
        return None if attr is None else replace(attr, nlink=0)
