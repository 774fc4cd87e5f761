"""`Entry`: a directory entry as returned by `ls`, with its full path and its attributes. No I/O.

Passing an entry to a client method always addresses that file, never another file of the same name.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Iterator
from typing import Self

import msgspec

from dfslib.client.remote_paths import BareName, ClusterPath
from dfslib.client.results import FileInfo


class Flag(int):
    """A boolean that can also be called, so that both `entry.is_dir` and `entry.is_dir()` work."""

    __slots__ = ()

    def __call__(self) -> bool:
        return bool(self)

    def __repr__(self) -> str:
        return repr(bool(self))


@functools.total_ordering
class Entry(msgspec.Struct, ClusterPath, frozen=True, eq=False):
    """A directory entry, with the interface of `os.DirEntry`, except that it never follows symbolic links.

    `str(entry)` is its name and `entry.path` its full path. Entries compare and hash by path, and sort by the
    bytes of each component, like listings. `parent` is the directory as it was requested, with a leading slash; any
    `..` in it is left for the namenode to resolve.
    """

    name: str
    info: FileInfo
    parent: str

    @property
    def path(self) -> str:
        return f"{self.parent.rstrip('/')}/{self.name}"

    def __str__(self) -> str:
        if not self.parent.strip("/"):
            return self.name
        name = BareName(self.name)
        name.parent = self.parent
        return name

    def __repr__(self) -> str:
        return f"Entry(name={self.name!r}, parent={self.parent!r})"

    def __eq__(self, other: object) -> bool:
        return self.path == other.path if isinstance(other, Entry) else NotImplemented

    def __lt__(self, other: object) -> bool:
        return _components(self) < _components(other) if isinstance(other, Entry) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.path)

    def stat(self) -> FileInfo:
        """Return the attributes from the listing. `HttpNameNode.stat(entry)` fetches fresh ones and follows links."""
        return self.info

    def inode(self) -> int:
        return self.info.ino

    @property
    def is_dir(self) -> Flag:
        return Flag(self.info.is_dir)

    @property
    def is_file(self) -> Flag:
        return Flag(self.info.is_file)

    @property
    def is_symlink(self) -> Flag:
        return Flag(self.info.is_symlink)

    @property
    def size(self) -> int:
        return self.info.size

    @property
    def mode(self) -> int:
        return self.info.mode

    @property
    def mtime_ns(self) -> int:
        return self.info.mtime_ns


def _components(entry: Entry) -> list[bytes]:
    return os.fsencode(entry.path).split(b"/")


class Scan(Iterator[Entry]):
    """An iterator over directory entries that is also a context manager, like the result of `os.scandir`."""

    def __init__(self, entries: Iterator[Entry]) -> None:
        self._entries = entries

    def __next__(self) -> Entry:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the iteration."""
        self._entries = iter(())
