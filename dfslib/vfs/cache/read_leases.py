"""Read leases: files that can be opened without a request, because their layout and whole path are cached.

The namenode sends a `Recall` before another client changes such a file, and delays the change for as long as this mount
may rely on the lease: a fixed time from the sending of its last answered request. So a mount that hangs or is cut off
never opens a file that has changed meanwhile.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final

import msgspec

from dfslib.model import Attr, InodeId
from dfslib.vfs.cache.dentries import Dentries
from dfslib.vfs.cache.tree import TreeCache
from dfslib.vfs.session.client import SessionClient
from dfslib.wire.session import Attributes, Content

_BYTES_MAX: Final = 32 << 20
"""A file with one block takes about 100 bytes."""
_LEASE_BYTES_MAX: Final = 16 << 10
"""A longer layout is not cached: for such a file, one request is a small part of the cost."""
_LOOKED_UP: Final = 64
"""How many programs may be between a lookup and its open at once."""


class _Lease(msgspec.Struct, frozen=True, array_like=True):
    """The layout of one version of a file."""

    version: int
    content: Content


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Lease).decode


class ReadLeases:
    def __init__(self, session: SessionClient, tree: TreeCache, names: Dentries) -> None:
        self._session = session
        self._tree = tree
        self._names = names
        self._files: OrderedDict[InodeId, bytes] = OrderedDict()
        """Encoded leases, oldest first."""
        self._bytes = 0
        self._looked_up: deque[InodeId] = deque(maxlen=_LOOKED_UP)

    def looked_up(self, answer: Attributes) -> None:
        """Call `learn` for a lookup's reply, if it includes a layout."""
        if answer.extents is not None:
            self.learn(answer.attr, Content(answer.extents, answer.holders, answer.deferred))
            self._looked_up.append(answer.attr.ino)

    def was_just_looked_up(self, ino: InodeId) -> bool:
        """Return whether this is the first open of the file since a recent lookup request."""
        if found := ino in self._looked_up:
            self._looked_up.remove(ino)
        return found

    def learn(self, attr: Attr, content: Content) -> None:
        """Cache a layout that arrived in this event loop step. No recall may have arrived since it was requested."""
        self.drop(attr.ino)
        packed = _encode(_Lease(attr.version, content)) if self._session.grants_leases else b""
        if 0 < len(packed) <= _LEASE_BYTES_MAX:
            self._files[attr.ino] = packed
            self._bytes += len(packed)
            while self._bytes > _BYTES_MAX:
                self.drop(next(iter(self._files)))

    def changed(self, ino: InodeId) -> None:
        """Drop the lease and the cached attributes of an inode that has changed."""
        self._tree.changed(ino)
        self.drop(ino)

    def drop(self, ino: InodeId) -> None:
        """Drop the lease of a file that has changed or is about to."""
        if (packed := self._files.pop(ino, None)) is not None:
            self._bytes -= len(packed)

    def clear(self) -> None:
        self._files.clear()
        self._bytes = 0

    def cover(self, ino: InodeId) -> bool:
        """Return whether the inode's cached state is valid now, and the kernel's path to it is current."""
        if not self._session.has_lease or self._session.has_abandoned:  # no recall comes before this mount's changes
            return False
        return self._names.leads_to(ino, self._tree.find)

    def find(self, ino: InodeId) -> Attributes | None:
        """Return the reply that an open would get from the namenode, or None if a request is needed."""
        packed = self._files.get(ino)
        if packed is None or (attr := self._tree.attr(ino)) is None or not self.cover(ino):
            return None
        lease = _decode(packed)
        if lease.version != attr.version:
            return None
        extents, holders, deferred = lease.content.extents, lease.content.holders, lease.content.deferred
        return Attributes(attr, extents=extents, holders=holders, deferred=deferred)
