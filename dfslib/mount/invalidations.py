"""What has changed lately, so that an answer that was on its way meanwhile is not taken for fresh.

The namenode says what others changed before it answers whatever it sees after the change; an answer that was made
before may still come behind. So whoever wants to keep an answer takes a mark before it asks, and looks here after.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from dfslib.model import InodeId

_KEPT: Final = 8192


class Invalidations:
    def __init__(self, on_changed: Callable[[InodeId], object] = lambda _: None) -> None:
        """`on_changed` is told of each inode that has changed."""
        self._on_changed = on_changed
        self._count = 0
        self._inodes: OrderedDict[InodeId, int] = OrderedDict()
        self._by_others: OrderedDict[InodeId, int] = OrderedDict()
        self._floor = 0
        """Of changes up to this one nothing is known any more."""
        self._names: OrderedDict[tuple[InodeId, bytes], int] = OrderedDict()
        self._names_floor = 0
        self._renamed: OrderedDict[tuple[InodeId, bytes], int] = OrderedDict()
        self._all_changed = 0
        self._recalled = 0
        self._name_changed = 0
        """When others changed one last."""

    def now(self) -> int:
        """A mark: changes from here on are behind it."""
        return self._count

    def changed(self, ino: InodeId) -> None:
        """Somebody, perhaps this mount, has changed the inode."""
        self._on_changed(ino)
        self._count += 1
        self._inodes.pop(ino, None)
        self._inodes[ino] = self._count
        if len(self._inodes) > _KEPT:
            self._floor = self._inodes.popitem(last=False)[1]

    def changed_by_others(self, ino: InodeId) -> None:
        """The namenode said so; or it was told that this inode is not cached here any more, and says nothing."""
        self.changed(ino)
        self._by_others.pop(ino, None)
        self._by_others[ino] = self._count
        if len(self._by_others) > _KEPT:
            self._by_others.popitem(last=False)

    def name_changed(self, parent: InodeId, name: bytes) -> None:
        """By others."""
        self._count += 1
        self._name_changed = self._count
        self._names.pop((parent, name), None)
        self._names[parent, name] = self._count
        if len(self._names) > _KEPT:
            self._names_floor = max(self._names_floor, self._names.popitem(last=False)[1])

    def renamed(self, parent: InodeId, name: bytes) -> None:
        """This mount has moved something from or to the name."""
        self._count += 1
        self._renamed.pop((parent, name), None)
        self._renamed[parent, name] = self._count
        if len(self._renamed) > _KEPT:
            self._names_floor = max(self._names_floor, self._renamed.popitem(last=False)[1])

    def recalled(self) -> None:
        """Something is going to be changed by others: what is asked for now may be from before."""
        self._count += 1
        self._recalled = self._count

    def may_rely(self, mark: int) -> bool:
        """Whether what was asked for when the mark was taken is as the namenode told it until it says otherwise."""
        return self._recalled <= mark

    def all_changed(self) -> None:
        """Nothing is known for a while."""
        self._count += 1
        self._floor = self._names_floor = self._all_changed = self._count
        self._names.clear()
        self._inodes.clear()
        self._by_others.clear()

    def has_changed(self, ino: InodeId, mark: int) -> bool:
        """Whether it may have changed since the mark was taken."""
        return self._floor > mark or self._inodes.get(ino, 0) > mark

    def name_has_changed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Whether others may have changed where it leads since the mark was taken."""
        return self._names_floor > mark or self._names.get((parent, name), 0) > mark

    def was_renamed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """By this mount, since the mark was taken. Where that is not known any more, `name_has_changed`."""
        return self._renamed.get((parent, name), 0) > mark

    def any_name_has_changed(self, mark: int) -> bool:
        """As `name_has_changed`, of all."""
        return self._names_floor > mark or self._name_changed > mark

    def others_have_changed(self, ino: InodeId, mark: int) -> bool:
        """Whether others may have, as far as that is known; or may later, without a word from the namenode."""
        return self._all_changed > mark or self._by_others.get(ino, 0) > mark
