"""Resolve destinations as cp(1) and mv(1) do: into the destination if it is a directory, otherwise to that name.

The same rule serves local and DFS paths. The destination is looked up once.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from typing import TYPE_CHECKING

from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import SidedPath

if TYPE_CHECKING:
    from dfslib.client.transfers import TransferOptions
    from dfslib.client.trees.carrying import Summary
    from dfslib.client.trees.sides import Side

Pairs = list[tuple[SidedPath, SidedPath]]
"""Sources, each with the full path of its copy."""


def side_of(invocation: Invocation, place: SidedPath, *, lists_xattrs: bool = False) -> Side:
    """Return the local or DFS tree at a path."""
    from dfslib.client.trees.local_side import LocalSide  # imported late to keep --help fast
    from dfslib.client.trees.remote_side import RemoteSide

    if place.is_remote:
        return RemoteSide(invocation.namenode.transport, place.path, lists_xattrs=lists_xattrs)
    return LocalSide(place.path)


def destination_pairs(
    invocation: Invocation, sources: Sequence[SidedPath], destination: SidedPath, *, recursive: bool = False
) -> Pairs:
    """Pair each source with its full destination path.

    The destination must be a directory if there are several sources or it ends in a slash. The exception is a single
    directory that is copied with `recursive`, which may get a new name that ends in a slash. A source without a name
    (`.`, `/`) maps to the destination directory itself.

    Raises NotADirectoryError or FileNotFoundError for a bad destination. The caller reports missing sources.
    """
    found = _is_directory(invocation, destination, follow=True)
    if found:
        return [(source, destination._replace(path=_inside(destination.path, source.path))) for source in sources]
    may_be_new = len(sources) == 1 and (
        not destination.path.endswith("/")
        or (found is None and recursive and _is_directory(invocation, sources[0]) is not False)
    )
    if not may_be_new:
        number = errno.ENOENT if found is None else errno.ENOTDIR
        raise OSError(number, os.strerror(number), destination.path)
    return [(sources[0], destination._replace(path=destination.path.rstrip("/") or "/"))]


def copy_pairs(
    invocation: Invocation, sources: Sequence[SidedPath], destination: SidedPath, *, recursive: bool
) -> Pairs:
    """Return the `destination_pairs` of a copy, in which only directories may share a destination."""
    pairs = destination_pairs(invocation, sources, destination, recursive=recursive)
    require_distinct(invocation, pairs, "copied", merges=True)
    return pairs


def require_distinct(invocation: Invocation, pairs: Pairs, verb: str, *, merges: bool = False) -> None:
    """Raise FileExistsError if one source would overwrite another. With `merges`, two directories do not."""
    taken: dict[SidedPath, SidedPath] = {}
    for source, target in pairs:
        first = taken.setdefault(target, source)
        if first != source and not (merges and all(_is_directory(invocation, one) for one in (first, source))):
            text = f"both {first.path} and {source.path} would be {verb} to this path"
            raise FileExistsError(errno.EEXIST, text, target.path)


def copy(invocation: Invocation, pairs: Pairs, options: TransferOptions) -> Summary:
    """Upload or download each source to its destination."""
    from dfslib.client.trees.copier import copy_trees

    def side(place: SidedPath) -> Side:
        return side_of(invocation, place, lists_xattrs=options.archive)

    return copy_trees([(side(source), side(target)) for source, target in pairs], options)


def _is_directory(invocation: Invocation, place: SidedPath, *, follow: bool = False) -> bool | None:
    """Return whether a path is a directory, or None if it does not exist."""
    found = side_of(invocation, place).status("", follow=follow)
    return None if found is None else stat.S_ISDIR(found.st_mode)


def _inside(directory: str, source: str) -> str:
    name = source.rstrip("/").rpartition("/")[2]
    if name in ("", ".", ".."):
        return directory
    return directory.rstrip("/") + "/" + name
