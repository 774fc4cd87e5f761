"""Files that may be opened without asking: of which the namenode has told all, by names that it has told, too.

It takes that back before somebody changes one of them (`Recall`), and waits with the change for as long as this mount
may rely on it: behind a question that was answered. A mount that hangs, or is cut off, does not open what others have
changed meanwhile.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import Final

import msgspec

from dfslib.model import Attr, InodeId
from dfslib.vfs.cache.dentries import Names
from dfslib.vfs.cache.tree import KnownTree
from dfslib.vfs.session.client import SessionClient
from dfslib.wire.session import Attributes, Content

_BYTES_MAX: Final = 32 << 20
"""A file with one block takes some 100."""
_LONGEST: Final = 16 << 10
"""Of a file with more to tell a question is the smaller part."""
_LOOKED_UP: Final = 64
"""Programs that are between a lookup and its open at a time."""


class _Told(msgspec.Struct, frozen=True, array_like=True):
    """`version`: of the file of which this is the content."""

    version: int
    content: Content


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(_Told).decode


class Leaves:
    def __init__(self, session: SessionClient, tree: KnownTree, names: Names) -> None:
        self._session = session
        self._tree = tree
        self._names = names
        self._files: OrderedDict[InodeId, bytes] = OrderedDict()
        """Packed; what was learned first goes first."""
        self._bytes = 0
        self._looked_up: deque[InodeId] = deque(maxlen=_LOOKED_UP)

    def looked_up(self, answer: Attributes) -> None:
        """As `learn`, of what has come with a name, if anything has."""
        if answer.extents is not None:
            self.learn(answer.attr, Content(answer.extents, answer.holders, answer.deferred))
            self._looked_up.append(answer.attr.ino)

    def took_a_question(self, ino: InodeId) -> bool:
        """Whether it was looked up a moment ago, and is opened for the first time since."""
        if found := ino in self._looked_up:
            self._looked_up.remove(ino)
        return found

    def learn(self, attr: Attr, content: Content) -> None:
        """It was told in this step, and nothing was taken back since it was asked for."""
        self.drop(attr.ino)
        packed = _encode(_Told(attr.version, content)) if self._session.gives_leave else b""
        if 0 < len(packed) <= _LONGEST:
            self._files[attr.ino] = packed
            self._bytes += len(packed)
            while self._bytes > _BYTES_MAX:
                self.drop(next(iter(self._files)))

    def changed(self, ino: InodeId) -> None:
        """Nor are the attributes in the tree what they were."""
        self._tree.changed(ino)
        self.drop(ino)

    def drop(self, ino: InodeId) -> None:
        """It has changed, or is going to."""
        if (packed := self._files.pop(ino, None)) is not None:
            self._bytes -= len(packed)

    def clear(self) -> None:
        self._files.clear()
        self._bytes = 0

    def are_for(self, ino: InodeId) -> bool:
        """Whether what is known of it holds at this moment: it is where the kernel came to it."""
        if not self._session.has_leave or self._session.has_abandoned:  # no recall comes before this mount's changes
            return False
        return self._names.leads_to(ino, self._tree.find)

    def find(self, ino: InodeId) -> Attributes | None:
        """What the namenode would answer to who opens it; None where it is to be asked."""
        packed = self._files.get(ino)
        if packed is None or (attr := self._tree.attr(ino)) is None or not self.are_for(ino):
            return None
        told = _decode(packed)
        if told.version != attr.version:
            return None
        extents, holders, deferred = told.content.extents, told.content.holders, told.content.deferred
        return Attributes(attr, extents=extents, holders=holders, deferred=deferred)
