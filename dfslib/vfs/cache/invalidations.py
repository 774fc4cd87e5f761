"""Records recent changes, so that a reply that was in flight during a change is not cached as fresh.

The namenode sends an invalidation before any reply that reflects the change, but a reply computed earlier may arrive
after it. So a caller that wants to cache a reply takes a sequence number, its `mark`, before the request, and checks
here afterwards whether anything has changed since.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from typing import Final, Generic, TypeVar

from dfslib.model import InodeId

_KEPT: Final = 8192

_Key = TypeVar("_Key", bound=Hashable)


class _LastChanges(Generic[_Key]):
    """The sequence number of the last change of each recently changed key."""

    def __init__(self) -> None:
        self._counts: OrderedDict[_Key, int] = OrderedDict()
        self.floor = 0
        """Changes up to this sequence number are no longer recorded."""

    def note(self, key: _Key, count: int) -> None:
        self._counts[key] = count
        self._counts.move_to_end(key)
        if len(self._counts) > _KEPT:
            self.floor = self._counts.popitem(last=False)[1]

    def forget(self, count: int) -> None:
        """Discard all records. `count` is the current sequence number."""
        self._counts.clear()
        self.floor = count

    def is_noted(self, key: _Key, mark: int) -> bool:
        """Return whether a change of the key after `mark` is recorded."""
        return self._counts.get(key, 0) > mark


class Invalidations:
    def __init__(self, on_changed: Callable[[InodeId], object] = lambda _: None) -> None:
        """`on_changed` is called with each inode that changes."""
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
        """The sequence number of the last name change by another client."""

    def now(self) -> int:
        """Return the current sequence number. All later changes have higher ones."""
        return self._count

    def advance(self) -> int:
        """Return a sequence number that is higher than all earlier ones."""
        self._count += 1
        return self._count

    def changed(self, ino: InodeId) -> None:
        """Record a change of the inode by any client, including this mount."""
        self._on_changed(ino)
        self.outdate_answers(ino)

    def outdate_answers(self, ino: InodeId) -> None:
        """Treat replies in flight about the inode as outdated, but keep what is cached."""
        self._inodes.note(ino, self.advance())

    def changed_by_others(self, ino: InodeId) -> None:
        """Record an invalidation from the namenode."""
        self.changed(ino)
        self._by_others.note(ino, self._count)

    def forgotten(self, ino: InodeId) -> None:
        """Record that the namenode will send no more invalidations for the inode or the names in it."""
        self.changed_by_others(ino)
        self._forgotten.note(ino, self._count)
        self._last_forgotten = self._count

    def was_any_forgotten(self, inodes: Iterable[InodeId], mark: int) -> bool:
        """Return whether any of the inodes may have been `forgotten` since `mark`."""
        if self._last_forgotten <= mark:
            return False
        return self._forgotten.floor > mark or any(self._forgotten.is_noted(ino, mark) for ino in inodes)

    def name_changed(self, parent: InodeId, name: bytes) -> None:
        """Record that another client has changed the name."""
        self._name_changed = self.advance()
        self._names.note((parent, name), self._count)

    def renamed(self, parent: InodeId, name: bytes) -> None:
        """Record that this mount has renamed something from or to the name."""
        self._renamed.note((parent, name), self.advance())

    def recalled(self) -> None:
        """Record a recall: replies in flight may predate the change that it announces."""
        self._recalled = self.advance()

    def may_rely(self, mark: int) -> bool:
        """Return whether a reply requested at `mark` is covered by a lease: no recall has arrived since."""
        return self._recalled <= mark

    def all_changed(self) -> None:
        """Treat every reply in flight as outdated."""
        self._all_changed = self.advance()
        for changes in self._names, self._inodes, self._by_others:
            changes.forget(self._count)

    def has_changed(self, ino: InodeId, mark: int) -> bool:
        """Return whether the inode may have changed since `mark`."""
        return self._inodes.floor > mark or self._inodes.is_noted(ino, mark)

    def name_has_changed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Return whether another client may have changed the name since `mark`."""
        return self.names_are_forgotten(mark) or self._names.is_noted((parent, name), mark)

    def was_renamed(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Return whether this mount has renamed it since `mark`. If that is unknown, `name_has_changed` is true."""
        return self._renamed.is_noted((parent, name), mark)

    def may_keep_name(self, parent: InodeId, name: bytes, mark: int) -> bool:
        """Return whether the result of a lookup requested at `mark` may be cached, whether found or missing."""
        return self._is_subscribed(parent, mark) and not self.name_has_changed(parent, name, mark)

    def may_keep_listing(self, directory: InodeId, mark: int) -> bool:
        """Like `may_keep_name`, for all names of a directory."""
        has_changed = self.names_are_forgotten(mark) or self._name_changed > mark
        return self._is_subscribed(directory, mark) and not has_changed

    def _is_subscribed(self, directory: InodeId, mark: int) -> bool:
        return self.may_rely(mark) and not self.was_any_forgotten([directory], mark)

    def names_are_forgotten(self, mark: int) -> bool:
        """Return whether any name may have changed since `mark`, for example because the connection was lost."""
        return self._names.floor > mark or self._renamed.floor > mark

    def others_have_changed(self, ino: InodeId, mark: int) -> bool:
        """Return whether another client is known to have changed the inode since `mark`, or could do so unnoticed."""
        return self._all_changed > mark or self._by_others.is_noted(ino, mark)
