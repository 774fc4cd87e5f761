"""What a mount knows of the tree: names and attributes that the namenode has told, also those that the kernel has
forgotten since.

The namenode tells of what others change of it; what this mount changes it says itself. Whatever is not known for sure
goes, and is asked for. Of a directory that was listed as a whole it is known, too, which names are not there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, InodeId

DEFAULT_NAMES: Final = 200_000
"""Some 300 bytes each."""

_UNSURE_MAX: Final = 1000
_DROPPED_PART: Final = 1000
"""One in so many goes at a time: a dict walks over all that were removed to find its first key."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Attr).decode


class _Changing:
    """A context in which this mount changes names: an answer from meanwhile may be from before."""

    def __init__(self) -> None:
        self.under_way = 0
        self.ended = 0

    def __enter__(self) -> None:
        self.under_way += 1

    def __exit__(self, *_: object) -> None:
        self.under_way -= 1
        self.ended += 1

    def since(self, mark: int) -> bool:
        return self.under_way > 0 or mark != self.ended


class KnownTree:
    """Attributes are kept packed: so they take a fourth of the room. What was learned first goes first."""

    def __init__(self, limit: int, dropped: Callable[[InodeId], object]) -> None:
        """`limit`: of names, and of inodes. `dropped` is told of an inode of which nothing is left here."""
        self._limit = limit
        self._dropped = dropped
        self._attrs: dict[InodeId, bytes] = {}
        self._names: dict[InodeId, dict[bytes, InodeId]] = {}
        """By directory."""
        self._whole: dict[InodeId, set[bytes]] = {}
        """Directories of which all names are known, but for these."""
        self._count = 0
        """Of names."""
        self.changing: Final = _Changing()

    def __contains__(self, ino: object) -> bool:
        """Whether anything is known of it, so that changes of it are to be told."""
        return ino in self._attrs or ino in self._names

    # Attributes.

    def learn(self, attr: Attr) -> None:
        """Told by the namenode, and not changed since. Of a file with several names nothing is kept: this mount may
        remove one of them that it does not know."""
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
        """The namenode knows by now that it was read then."""
        if (attr := self.attr(ino)) is not None:
            self._attrs[ino] = _encode(replace(attr, atime_ns=atime_ns))

    def changed(self, ino: InodeId) -> None:
        """The inode's attributes are others now."""
        if self._attrs.pop(ino, None) is not None and ino not in self._names:
            self._dropped(ino)

    # Names.

    def mark(self) -> int:
        """To be taken before names are asked for, and given to `enter` with what is answered."""
        return -1 if self.changing.under_way else self.changing.ended

    def enter(self, parent: InodeId, name: bytes, ino: InodeId, mark: int | None = None) -> None:
        """Where a name leads. Without a mark this mount has just made it so."""
        if mark is not None and self.changing.since(mark):
            return
        names = self._names.setdefault(parent, {})
        self._count += name not in names
        names[name] = ino
        self._sure(parent, name)
        while self._count > self._limit:
            self.forget_names(next(iter(self._names)))

    def find(self, parent: InodeId, name: bytes) -> InodeId | None:
        """Where it leads; None where that is not known."""
        return self._names.get(parent, {}).get(name)

    def name_changed(self, parent: InodeId, name: bytes) -> None:
        """It leads elsewhere, or nowhere."""
        unsure = self._whole.get(parent)
        if unsure is not None:
            unsure.add(name)
            if len(unsure) > _UNSURE_MAX:
                self.forget_listing(parent)
        names = self._names.get(parent)
        if names is not None and name in names:
            del names[name]
            self._count -= 1
            if not names and parent not in self._whole:
                self.forget_names(parent)

    def missing(self, parent: InodeId, name: bytes, mark: int) -> None:
        """It is not there, as was said to who asked behind the mark."""
        if not self.changing.since(mark):
            self._sure(parent, name)

    def removed(self, parent: InodeId, name: bytes) -> None:
        """By this mount."""
        self._sure(parent, name)

    def _sure(self, parent: InodeId, name: bytes) -> None:
        if (unsure := self._whole.get(parent)) is not None:
            unsure.discard(name)

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """Whether it is known that it is not there."""
        unsure = self._whole.get(parent)
        return unsure is not None and name not in unsure and name not in self._names[parent]

    def listed(self, directory: InodeId, names: Collection[bytes], mark: int) -> None:
        """These are all of its names; the mark was taken before they were asked for."""
        known = self._names.get(directory, {})
        if self.changing.since(mark) or len(known) != len(names):
            return
        self._names.setdefault(directory, known)
        self._whole[directory] = set()
        if len(self._whole) > self._limit:
            self.forget_names(next(iter(self._whole)))

    def forget_listing(self, directory: InodeId) -> None:
        """Others may make names there."""
        if self._whole.pop(directory, None) is not None and not self._names[directory]:
            self.forget_names(directory)

    def names(self, directory: InodeId) -> dict[bytes, InodeId] | None:
        """All of them; None where they are not known."""
        return None if self._whole.get(directory, True) else self._names[directory]

    def forget_names(self, directory: InodeId) -> None:
        self._whole.pop(directory, None)
        names = self._names.pop(directory, None)
        if names is not None:
            self._count -= len(names)
            if directory not in self._attrs:
                self._dropped(directory)

    def forget(self) -> None:
        """Nothing of it is sure."""
        for directory in list(self._names):
            self.forget_names(directory)
        for ino in list(self._attrs):
            self.changed(ino)

    def clear(self) -> None:
        """Nobody tells of changes any more."""
        self._attrs.clear()
        self._names.clear()
        self._whole.clear()
        self._count = 0
