"""The inode cache: attributes, names and file layouts received from the namenode. It outlives the kernel's own cache.

The lease table (leases.py) decides what may enter it. Anything uncertain is dropped and requested again. For a
completely listed directory, the cache also knows which names do not exist.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from dfslib.model import Attr, InodeId
from dfslib.wire.session import Attributes, Content

DEFAULT_NAMES: Final = 200_000
"""A name takes about 300 bytes."""

_LAYOUTS_BYTES: Final = 32 << 20
"""The limit for all layouts. That of a file with one block takes about 100 bytes."""
_LAYOUT_BYTES_MAX: Final = 16 << 10
"""A longer layout is not cached: for such a file, one request is a small part of the cost."""
_UNSURE_MAX: Final = 1000
_DROPPED_PART: Final = 1000
"""One in this many entries is evicted at a time, because a dict scans removed slots to find its first key."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Attr).decode
_decode_layout = msgspec.msgpack.Decoder(tuple[int, Content]).decode


class InodeCache:
    """Evicts the oldest first. Attributes and layouts are stored encoded, in a quarter of the memory."""

    def __init__(self, limit: int = DEFAULT_NAMES, dropped: Callable[[InodeId], object] = lambda _: None) -> None:
        """`limit` bounds both names and inodes. `dropped` is called when nothing of an inode is cached any more."""
        self._limit = limit
        self._dropped = dropped
        self._attrs: dict[InodeId, bytes] = {}
        self._layouts: OrderedDict[InodeId, bytes] = OrderedDict()
        """The version and layout of some files in `_attrs`."""
        self._layouts_bytes = 0
        self._names: dict[InodeId, dict[bytes, InodeId]] = {}
        """By directory."""
        self._complete: dict[InodeId, set[bytes]] = {}
        """Completely listed directories, each with the names that have become uncertain since."""
        self._count = 0
        """The number of cached names."""

    def __contains__(self, ino: object) -> bool:
        """Return whether anything about the inode is cached, so that its leases are needed."""
        return ino in self._attrs or ino in self._names

    # Attributes and layouts.

    def learn(self, attr: Attr, content: Content | None = None) -> None:
        """Cache attributes that have not changed since the namenode sent them, and the file's layout if given.

        Files with several names are not cached: this mount might remove a name without knowing its inode.
        """
        if attr.nlink > 1 and not attr.is_dir:
            self.changed(attr.ino)
            return
        self._attrs.pop(attr.ino, None)
        self._attrs[attr.ino] = _encode(attr)
        if content is not None and len(packed := _encode((attr.version, content))) <= _LAYOUT_BYTES_MAX:
            self.forget_layout(attr.ino)
            self._layouts[attr.ino] = packed
            self._layouts_bytes += len(packed)
            while self._layouts_bytes > _LAYOUTS_BYTES:
                self.forget_layout(next(iter(self._layouts)))
        if len(self._attrs) > self._limit:
            for old in list(islice(self._attrs, 1 + self._limit // _DROPPED_PART)):
                self.changed(old)

    def attr(self, ino: InodeId) -> Attr | None:
        packed = self._attrs.get(ino)
        return None if packed is None else _decode(packed)

    def file(self, ino: InodeId) -> Attributes | None:
        """Return the reply that an open would get from the namenode, or None if the layout is not cached."""
        if (packed := self._layouts.get(ino)) is None:
            return None
        attr, (version, content) = _decode(self._attrs[ino]), _decode_layout(packed)
        return content.with_attr(attr) if version == attr.version else None

    def forget_layout(self, ino: InodeId) -> None:
        self._layouts_bytes -= len(self._layouts.pop(ino, b""))

    def accessed(self, ino: InodeId, atime_ns: int) -> None:
        """Update the cached access time to one that the namenode has stored."""
        if (attr := self.attr(ino)) is not None:
            self._attrs[ino] = _encode(replace(attr, atime_ns=atime_ns))

    def changed(self, ino: InodeId) -> None:
        """Drop the inode's attributes and layout."""
        self.forget_layout(ino)
        if self._attrs.pop(ino, None) is not None and ino not in self._names:
            self._dropped(ino)

    # Names.

    def enter(self, parent: InodeId, name: bytes, ino: InodeId | None) -> None:
        """Cache a name. If `ino` is None, it does not exist, which is recorded only in a complete listing."""
        if (unsure := self._complete.get(parent)) is not None:
            unsure.discard(name)
        if ino is None:
            return
        names = self._names.setdefault(parent, {})
        self._count += name not in names
        names[name] = ino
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

    def is_missing(self, parent: InodeId, name: bytes) -> bool:
        """Return whether the name is known not to exist."""
        unsure = self._complete.get(parent)
        return unsure is not None and name not in unsure and name not in self._names[parent]

    def listed(self, directory: InodeId, names: Collection[bytes]) -> None:
        """Record that these are all names of the directory."""
        known = self._names.get(directory, {})
        if len(known) != len(names):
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
        self._layouts.clear()
        self._names.clear()
        self._complete.clear()
        self._count = self._layouts_bytes = 0
