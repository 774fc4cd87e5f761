"""What a sync from a snapshot has to look at, given the differences from what its destination held before."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from dfslib.client import remote_paths
from dfslib.client.results import Difference, FileInfo
from dfslib.client.trees.pairing import Pair
from dfslib.client.trees.sides import Side, Status, above
from dfslib.model import INODES_END


class ChangedPaths:
    """A set of changed paths, in which an added or removed directory stands for everything below it.

    Raises OSError for a path that could lead out of a tree.
    """

    def __init__(self, differences: Iterable[Difference] = ()) -> None:
        self._paths: set[str] = set()
        self._subtrees: set[str] = set()
        self._names: dict[str, set[str]] = {}
        for one in differences:
            self._add(one)

    def _add(self, difference: Difference) -> None:
        path = difference.path
        (self._paths if difference.change == "modified" else self._subtrees).add(path)
        names = path.split("/") if path else []
        for depth, name in enumerate(names):
            try:
                remote_paths.check_local_name(os.fsencode(name))
            except ValueError as error:
                raise OSError(errno.EINVAL, str(error), path) from error
            self._names.setdefault("/".join(names[:depth]), set()).add(name)

    def __contains__(self, path: str) -> bool:
        return path in self._paths or self.is_replaced(path)

    def is_replaced(self, path: str) -> bool:
        """Whether the path, or a directory above it, was added or removed."""
        return any(one in self._subtrees for one in (path, *above(path), ""))

    def names_by_directory(self) -> dict[str, Collection[str]]:
        """Return `names_in` of the directories that lead to a change, in the order of a walk."""
        directories = sorted(self._names, key=lambda path: path.split("/"))
        return {path: self._names[path] for path in directories if not self.is_replaced(path)}

    def names_in(self, directory: str) -> Collection[str] | None:
        """Return the names in a directory that changed or lead to a change, or None if any may have changed."""
        return None if self.is_replaced(directory) else self._names.get(directory, ())


EVERYTHING: Final = ChangedPaths([Difference("added", "", "directory")])


class Base(msgspec.Struct, frozen=True):
    """The snapshot `tree`, of which the destination is a copy except at the paths in `altered`.

    `renamed` maps the directories that this sync has renamed in the destination to their paths in `tree`.
    """

    tree: Side
    altered: ChangedPaths
    renamed: Mapping[str, str]


class _Links(msgspec.Struct):
    """The number of a file's names that were not visited yet, and the entries whose links depend on them."""

    left: int
    pairs: list[Pair]


class Scope:
    """The files that a sync compares by content and, if it has a `base`, the only paths that it visits.

    A changed file can keep its size and time, so those prove nothing for the paths in `changed`.
    """

    def __init__(self, changed: ChangedPaths, base: Base | None = None) -> None:
        self._changed = changed
        self._base = base
        self.is_partial: Final = base is not None
        self._listings: dict[str, dict[str, Status]] = {}
        """Listings of the base, for one chain of directories."""
        self._source_links: dict[int, _Links] = {}
        self._destination_links: dict[int, _Links] = {}

    def names_in(self, directory: str) -> Collection[str] | None:
        return self._changed.names_in(directory) if self.is_partial else None

    def is_suspect(self, pair: Pair) -> bool:
        """Whether a file's content may differ from that of its copy, which has the same size and time."""
        source = pair.a
        if not isinstance(source, FileInfo) or not source.is_file or not source.size or pair.path not in self._changed:
            return False
        old = self._in_base(pair)
        return old is None or old.version != source.version

    def count_links(self, pair: Pair, *, stays: bool) -> None:
        """Record a visited entry. `stays` means that the destination keeps its file."""
        if not self.is_partial:
            return
        for found, links, matters in ((pair.a, self._source_links, True), (pair.b, self._destination_links, stays)):
            if found is None or stat.S_ISDIR(found.st_mode) or (found.st_nlink < 2 and found.st_ino not in links):
                continue
            counted = links.setdefault(found.st_ino, _Links(found.st_nlink, []))
            counted.left -= 1
            counted.pairs += [pair] * matters

    def has_missed_links(self) -> bool:
        """Whether a visited file may have a hard link at a path that was not visited, so that a full walk is needed.

        This can happen only to a file that is new at its path. Any other is either unchanged and still has its links,
        or was modified, and then the differences have all its names.
        """
        return any(
            counted.left > 0 and not all(map(self._in_base, counted.pairs))
            for links in (self._source_links, self._destination_links)
            for counted in links.values()
        )

    def _in_base(self, pair: Pair) -> FileInfo | None:
        """Return the version of the source's file that the destination has at this path, if that is known."""
        base = self._base
        if base is None or pair.a is None:
            return None
        moved = next((one for one in above(pair.path) if one in base.renamed), None)
        old_path = pair.path if moved is None else base.renamed[moved] + pair.path[len(moved) :]
        if old_path in base.altered or (moved is None and self._changed.is_replaced(pair.path)):
            return None
        directory, _, name = old_path.rpartition("/")
        if directory not in self._listings:
            self._listings = {one: self._listings[one] for one in ("", *above(directory)) if one in self._listings}
            self._listings[directory] = _listing(base.tree, directory, self.names_in(pair.path.rpartition("/")[0]))
        old = self._listings[directory].get(name)
        return old if isinstance(old, FileInfo) and live_inode(old) == live_inode(pair.a) else None


def live_inode(found: Status) -> int:
    """Return the number that an inode in a snapshot has, or had, in the live tree."""
    return found.st_ino % INODES_END


def _listing(tree: Side, directory: str, names: Collection[str] | None) -> dict[str, Status]:
    try:
        found = None if names is None else tree.lookup(directory, names)
        return tree.entries(directory) if found is None else found
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return {}
