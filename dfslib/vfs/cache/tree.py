"""The cache of names and attributes received from the namenode. It outlives the kernel's own cache.

The namenode reports other clients' changes, and this mount records its own. Anything uncertain is dropped and requested
again. For a completely listed directory, the cache also knows which names do not exist.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, InodeId

DEFAULT_NAMES: Final = 200_000
"""A name takes about 300 bytes."""

_UNSURE_MAX: Final = 1000
_DROPPED_PART: Final = 1000
"""One in this many entries is evicted at a time, because a dict scans removed slots to find its first key."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Attr).decode


class _Changing:
    """A context for this mount's name changes. A reply that overlaps one may predate it."""

    def __init__(self) -> None:
        self.in_progress = 0
        self.ended = 0

    def __enter__(self) -> None:
        self.in_progress += 1

    def __exit__(self, *_: object) -> None:
        self.in_progress -= 1
        self.ended += 1

    def since(self, mark: int) -> bool:
        return self.in_progress > 0 or mark != self.ended


class TreeCache:
    """Names and attributes, evicted oldest first. Attributes are stored encoded, in a quarter of the memory."""

    def __init__(self, limit: int, dropped: Callable[[InodeId], object]) -> None:
        """`limit` bounds both names and inodes. `dropped` is called when nothing of an inode is cached any more."""
        self._limit = limit
        self._dropped = dropped
        self._attrs: dict[InodeId, bytes] = {}
        self._names: dict[InodeId, dict[bytes, InodeId]] = {}
        """By directory."""
        self._complete: dict[InodeId, set[bytes]] = {}
        """Completely listed directories, each with the names that have become uncertain since."""
        self._count = 0
        """The number of cached names."""
        self.changing: Final = _Changing()

    def __contains__(self, ino: object) -> bool:
        """Return whether anything about the inode is cached, so that its invalidations are needed."""
        return ino in self._attrs or ino in self._names

    # Attributes.

    def learn(self, attr: Attr) -> None:
        """Cache attributes that have not changed since the namenode sent them.

        Files with several names are not cached: this mount might remove a name without knowing its inode.
        """
        if attr.nlink > 1 and not attr.is_dir:
            self.changed(attr.ino)
            return
        self._attrs.pop(attr.ino, None)
        self._attrs[attr.ino] = _encode(attr)
        if len(self._attrs) > self._limit:
            for old in list(islice(self._attrs, 1 + self._limit // _DROPPED_PART)):
                self.changed(old)

    def attr(self, ino: InodeId) -> Attr | None:
        packed = self._attrs.get(ino)
        return None if packed is None else _decode(packed)

    def accessed(self, ino: InodeId, atime_ns: int) -> None:
        """Update the cached access time to one that the namenode has stored."""
        if (attr := self.attr(ino)) is not None:
            self._attrs[ino] = _encode(replace(attr, atime_ns=atime_ns))

    def changed(self, ino: InodeId) -> None:
        """Drop the inode's attributes."""
        if self._attrs.pop(ino, None) is not None and ino not in self._names:
            self._dropped(ino)

    # Names.

    def mark(self) -> int:
        """Return a token to take before requesting names, and to pass to `enter` with the reply."""
        return -1 if self.changing.in_progress else self.changing.ended

    def enter(self, parent: InodeId, name: bytes, ino: InodeId, mark: int | None = None) -> None:
        """Cache a name. Omit `mark` if this mount has just created it."""
        if mark is not None and self.changing.since(mark):
            return
        names = self._names.setdefault(parent, {})
        self._count += name not in names
        names[name] = ino
        self._sure(parent, name)
        while self._count > self._limit:
            self.forget_names(next(iter(self._names)))

    def find(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Return the name's inode, or None if it is not cached."""
        return self._names.get(parent, {}).get(name)

    def name_changed(self, parent: InodeId, name: bytes) -> None:
        """Drop a name that has been changed or removed."""
        unsure = self._complete.get(parent)
        if unsure is not None:
            unsure.add(name)
            if len(unsure) > _UNSURE_MAX:
                self.forget_listing(parent)
        names = self._names.get(parent)
        if names is not None and name in names:
            del names[name]
            self._count -= 1
            if not names and parent not in self._complete:
                self.forget_names(parent)

    def missing(self, parent: InodeId, name: bytes, mark: int) -> None:
        """Record that a lookup requested at `mark` did not find the name."""
        if not self.changing.since(mark):
            self._sure(parent, name)

    def removed(self, parent: InodeId, name: bytes) -> None:
        """Record that this mount has removed the name."""
        self._sure(parent, name)

    def _sure(self, parent: InodeId, name: bytes) -> None:
        if (unsure := self._complete.get(parent)) is not None:
            unsure.discard(name)

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """Return whether the name is known not to exist."""
        unsure = self._complete.get(parent)
        return unsure is not None and name not in unsure and name not in self._names[parent]

    def listed(self, directory: InodeId, names: Collection[bytes], mark: int) -> None:
        """Record that these are all names of the directory, as requested at `mark`."""
        known = self._names.get(directory, {})
        if self.changing.since(mark) or len(known) != len(names):
            return
        self._names.setdefault(directory, known)
        self._complete[directory] = set()
        if len(self._complete) > self._limit:
            self.forget_names(next(iter(self._complete)))

    def forget_listing(self, directory: InodeId) -> None:
        """Stop treating the listing as complete: other clients may add names."""
        if self._complete.pop(directory, None) is not None and not self._names[directory]:
            self.forget_names(directory)

    def names(self, directory: InodeId) -> dict[bytes, InodeId] | None:
        """Return all names of the directory, or None unless the cached listing is complete."""
        return None if self._complete.get(directory, True) else self._names[directory]

    def forget_names(self, directory: InodeId) -> None:
        self._complete.pop(directory, None)
        names = self._names.pop(directory, None)
        if names is not None:
            self._count -= len(names)
            if directory not in self._attrs:
                self._dropped(directory)

    def forget(self) -> None:
        """Drop everything, and call `dropped` for each inode."""
        for directory in list(self._names):
            self.forget_names(directory)
        for ino in list(self._attrs):
            self.changed(ino)

    def clear(self) -> None:
        """Drop everything without calling `dropped`, after a disconnect."""
        self._attrs.clear()
        self._names.clear()
        self._complete.clear()
        self._count = 0
