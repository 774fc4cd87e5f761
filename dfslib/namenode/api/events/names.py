"""An index from inodes to their names. Events need paths, and the metadata only maps names to inodes.

The index advances commit by commit, so each event has the path that was valid when the change was made.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, Protocol

from dfslib.model import ROOT, InodeId

PREFIX: Final = b"n"
_KEY: Final = struct.Struct(">cQQ")
_INODE: Final = struct.Struct(">cQ")
_PATHS_MAX: Final = 10_000
"""The most directory paths that are cached."""
_PATH_BYTES_MAX: Final = 4096
"""Paths below a longer one are not cached, because renames can nest directories without limit."""

Place = tuple[InodeId, bytes]
"""A directory and a name in it."""


class Index(Protocol):
    """The ordered key-value storage that holds the inode-to-name index."""

    def put(self, key: bytes, value: bytes) -> object: ...

    def delete(self, key: bytes) -> object: ...

    def keys_from(self, start: bytes) -> Iterator[bytes]: ...


def key_of(ino: InodeId, place: Place) -> bytes:
    return _KEY.pack(PREFIX, ino, place[0]) + place[1]


class Names:
    def __init__(self, index: Index, paths: dict[InodeId, bytes]) -> None:
        """Resolve inodes to paths with `index`. `paths` caches directory paths, and belongs to that index."""
        self._index = index
        self._paths = paths

    def add(self, ino: InodeId, place: Place) -> None:
        self._index.put(key_of(ino, place), b"")

    def remove(self, ino: InodeId, place: Place, *, is_dir: bool) -> None:
        self._index.delete(key_of(ino, place))
        if is_dir:  # this invalidates the paths of everything below it
            self._paths.clear()

    def of(self, ino: InodeId) -> Iterator[Place]:
        """Yield all names of an inode, sorted by directory."""
        prefix = _INODE.pack(PREFIX, ino)
        for key in self._index.keys_from(prefix):
            if not key.startswith(prefix):
                return
            yield InodeId(_KEY.unpack_from(key)[2]), key[_KEY.size :]

    def path(self, place: Place) -> bytes | None:
        """Return the absolute path of a name, or None if its directory is detached from the tree."""
        directory = self.directory(place[0])
        return None if directory is None else b"%b/%b" % (directory, place[1])

    def directory(self, ino: InodeId) -> bytes | None:
        """Return the path of a directory (empty for the root), or None if it is detached from the tree."""
        passed: list[Place] = []
        path = b""
        while ino != ROOT:
            if (known := self._paths.get(ino)) is not None:
                path = known
                break
            place = next(self.of(ino), None)
            if place is None:
                return None
            passed.append((ino, place[1]))
            ino = place[0]
        if len(self._paths) + len(passed) > _PATHS_MAX:
            self._paths.clear()
        while passed and len(path) < _PATH_BYTES_MAX:
            below, name = passed.pop()
            path = self._paths[below] = b"%b/%b" % (path, name)
        return b"/".join([path, *(name for _, name in reversed(passed))])
