"""What has changed lately, so that an answer that was on its way meanwhile is not taken for fresh.

The namenode says what others changed before it answers whatever it sees after the change; an answer that was made
before may still come behind. So whoever wants to keep an answer takes a mark before it asks, and looks here after.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from typing import Final, Generic, TypeVar

from dfslib.model import InodeId

_KEPT: Final = 8192

_Key = TypeVar("_Key", bound=Hashable)


class _LastChanges(Generic[_Key]):
    """When each of what has changed lately did so last."""

    def __init__(self) -> None:
        self._counts: OrderedDict[_Key, int] = OrderedDict()
        self.floor = 0
        """Of changes up to this one nothing is known any more."""

    def note(self, key: _Key, count: int) -> None:
        self._counts[key] = count
        self._counts.move_to_end(key)
        if len(self._counts) > _KEPT:
            self.floor = self._counts.popitem(last=False)[1]

    def forget(self, count: int) -> None:
        """All changes up to this one, which is the last."""
        self._counts.clear()
        self.floor = count

    def is_noted(self, key: _Key, mark: int) -> bool:
        """As changed since the mark was taken."""
        return self._counts.get(key, 0) > mark


class Invalidations:
    def __init__(self, on_changed: Callable[[InodeId], object] = lambda _: None) -> None:
        """`on_changed` is told of each inode that has changed."""
        self._on_changed = on_changed
        self._count = 0
        self._inodes: _LastChanges[InodeId] = _LastChanges()
        self._by_others: _LastChanges[InodeId] = _LastChanges()
        self._names: _LastChanges[tuple[InodeId, bytes]] = _LastChanges()
        self._renamed: _LastChanges[tuple[InodeId, bytes]] = _LastChanges()
        self._forgotten: _LastChanges[InodeId] = _LastChanges()
        self._all_changed = 0
        self._recalled = 0
        self._last_forgotten = 0
        self._name_changed = 0
        """When others changed one last."""

    def now(self) -> int:
        """A mark: changes from here on are behind it."""
        return self._count

    def advance(self) -> int:
        """A mark that is later than all that were taken so far."""
        self._count += 1
        return self._count

    def changed(self, ino: InodeId) -> None:
        """Somebody, perhaps this mount, has changed the inode."""
        self._on_changed(ino)
        self.outdate_answers(ino)

    def outdate_answers(self, ino: InodeId) -> None:
        """An answer about the inode that is on its way may be from before a change. What is known of it stays."""
        self._inodes.note(ino, self.advance())

    def changed_by_others(self, ino: InodeId) -> None:
        """The namenode said so."""
        self.changed(ino)
        self._by_others.note(ino, self._count)

    def forgotten(self, ino: InodeId) -> None:
        """The namenode is told that it is not cached here. It says nothing more of the inode, nor of names in it."""
        self.changed_by_others(ino)
        self._forgotten.note(ino, self._count)
        self._last_forgotten = self._count

    def was_any_forgotten(self, inodes: Iterable[InodeId], mark: int) -> bool:
        """Whether one of them may have been, since the mark was taken."""
        if self._last_forgotten <= mark:
            return False
        return self._forgotten.floor > mark or any(self._forgotten.is_noted(ino, mark) for ino in inodes)

    def name_changed(self, parent: InodeId, name: bytes) -> None:
        """By others."""
        self._name_changed = self.advance()
        self._names.note((parent, name), self._count)

    def renamed(self, parent: InodeId, name: bytes) -> None:
        """This mount has moved something from or to the name."""
        self._renamed.note((parent, name), self.advance())

    def recalled(self) -> None:
        """Something is going to be changed by others: what is asked for now may be from before."""
        self._recalled = self.advance()

    def may_rely(self, mark: int) -> bool:
        """Whether what was asked for when the mark was taken is as the namenode told it until it says otherwise."""
        return self._recalled <= mark

    def all_changed(self) -> None:
        """Nothing is known for a while."""
        self._all_changed = self.advance()
        for changes in self._names, self._inodes, self._by_others:
            changes.forget(self._count)

    def has_changed(self, ino: InodeId, mark: int) -> bool:
        """Whether it may have changed since the mark was taken."""
        return self._inodes.floor > mark or self._inodes.is_noted(ino, mark)

    def name_has_changed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Whether others may have changed where it leads since the mark was taken."""
        return self.names_are_forgotten(mark) or self._names.is_noted((parent, name), mark)

    def was_renamed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """By this mount, since the mark was taken. Where that is not known any more, `name_has_changed`."""
        return self._renamed.is_noted((parent, name), mark)

    def may_keep_name(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Whether it is as the namenode told it behind the mark, there or missing, until that says otherwise."""
        return self._hears_of_names(parent, mark) and not self.name_has_changed(parent, name, mark)

    def may_keep_listing(self, directory: InodeId, mark: int) -> bool:
        """As `may_keep_name`, of all names."""
        has_changed = self.names_are_forgotten(mark) or self._name_changed > mark
        return self._hears_of_names(directory, mark) and not has_changed

    def _hears_of_names(self, directory: InodeId, mark: int) -> bool:
        return self.may_rely(mark) and not self.was_any_forgotten([directory], mark)

    def names_are_forgotten(self, mark: int) -> bool:
        """Return whether any name may have changed since the mark, for example because the connection was lost."""
        return self._names.floor > mark or self._renamed.floor > mark

    def others_have_changed(self, ino: InodeId, mark: int) -> bool:
        """Whether others may have, as far as that is known; or may later, without a word from the namenode."""
        return self._all_changed > mark or self._by_others.is_noted(ino, mark)
