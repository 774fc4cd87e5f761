"""The directories that a client may use.

A scope names paths, not inodes. A directory that is moved away leaves the scope, and one that takes its name enters it.
Its paths are literal: a file or symbolic link in the place of one of its directories grants nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from dfslib.errors import AccessDenied

Directory = tuple[bytes, ...]
"""The components of an absolute path. The root has none."""


class Scope(msgspec.Struct, frozen=True):
    """Directories of which none lies inside another, in sorted order. Build it with `at` or `of`.

    There may be none. `is_limited` is false only for the whole tree.
    """

    directories: tuple[Directory, ...]
    is_limited: bool = True

    @staticmethod
    def at(directory: Directory) -> Scope:
        return Scope((directory,)) if directory else WHOLE

    @staticmethod
    def of(directories: Iterable[Directory]) -> Scope:
        kept: list[Directory] = []
        for directory in sorted(directories):
            if not (kept and is_inside(directory, kept[-1])):
                kept.append(directory)
        return WHOLE if kept == [()] else Scope(tuple(kept))

    @property
    def paths(self) -> list[bytes]:
        """The directories as absolute paths. The root's is empty."""
        return [b"".join(b"/" + name for name in directory) for directory in self.directories]

    def top_of(self, path: Sequence[bytes]) -> Directory | None:
        """Return the directory of the scope that is `path` or lies above it, or None if the path is outside."""
        for top in self.directories:
            if tuple(path[: len(top)]) == top:
                return top
        return None

    def contains(self, path: Sequence[bytes]) -> bool:
        return self.top_of(path) is not None

    def is_below(self, path: Sequence[bytes]) -> bool:
        """Return whether `path` is a proper ancestor of one of the directories. The root always is, unless in scope."""
        if not path:
            return self.is_limited
        return any(len(top) > len(path) and is_inside(top, path) for top in self.directories)

    def overlaps(self, path: Sequence[bytes]) -> bool:
        """Return whether `path` is in the scope or leads to it."""
        return self.contains(path) or self.is_below(path)

    def covers(self, other: Scope) -> bool:
        return self == other or all(map(self.contains, other.directories))

    def narrowed(self, directory: Directory) -> Scope:
        """Return the part of the scope that is at or below `directory`."""
        if self.contains(directory):
            return Scope.at(directory)
        return Scope(tuple(top for top in self.directories if is_inside(top, directory)))

    def require_removable(self, path: Sequence[bytes]) -> None:
        """Raise AccessDenied if a literal path is the root, one of the directories, or one of their ancestors."""
        if tuple(path) in self.directories or self.is_below(path):
            raise AccessDenied("the root, or the directory that the token is limited to, cannot be removed")


WHOLE: Final = Scope(((),), is_limited=False)


def is_inside(path: Sequence[bytes], top: Sequence[bytes]) -> bool:
    """Return whether a literal path is `top` or lies below it."""
    return tuple(path[: len(top)]) == tuple(top)
