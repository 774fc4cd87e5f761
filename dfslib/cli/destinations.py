"""Resolve destinations as cp(1) and mv(1) do: into the destination if it is a directory, otherwise to that name.

The same rule serves local and DFS paths. The destination is looked up once.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from dfslib.cli.invocation import Invocation

IsDirectory = Callable[[str], bool | None]
"""Returns whether a path is a directory, or None if it does not exist."""


def remote_is_directory(invocation: Invocation) -> IsDirectory:
    def check(path: str) -> bool | None:
        try:
            return invocation.namenode.stat(path).is_dir
        except FileNotFoundError:
            return None

    return check


def remote_source_is_directory(invocation: Invocation) -> IsDirectory:
    """Return an is-directory test for DFS sources. It does not follow symbolic links."""

    def check(path: str) -> bool | None:
        try:
            return invocation.namenode.lstat(path).is_dir
        except FileNotFoundError:
            return None

    return check


def local_is_directory(path: str) -> bool | None:
    if Path(path).is_dir():
        return True
    return False if os.path.lexists(path.rstrip("/")) else None


def local_source_is_directory(path: str) -> bool | None:
    """Return whether a local source is a directory, or None if it is missing. Symbolic links are not followed."""
    return False if Path(path).is_symlink() else local_is_directory(path)


def destination_pairs(
    sources: Sequence[str],
    destination: str,
    is_directory: IsDirectory,
    *,
    source_is_directory: IsDirectory | None = None,
) -> list[tuple[str, str]]:
    """Pair each source with its full destination path.

    The destination must be a directory if there are several sources or it ends in a slash. The exception is a single
    directory source, as judged by `source_is_directory`, which may get a new name that ends in a slash. A source
    without a name (`.`, `/`) maps to the destination directory itself.

    Raises NotADirectoryError or FileNotFoundError for a bad destination. The caller reports missing sources.
    """
    found = is_directory(destination)
    if found:
        return [(source, _inside(destination, source)) for source in sources]
    may_be_new = len(sources) == 1 and (
        not destination.endswith("/")
        or (found is None and source_is_directory is not None and source_is_directory(sources[0]) is not False)
    )
    if not may_be_new:
        number = errno.ENOENT if found is None else errno.ENOTDIR
        raise OSError(number, os.strerror(number), destination)
    return [(sources[0], destination.rstrip("/") or "/")]


def _inside(directory: str, source: str) -> str:
    name = source.rstrip("/").rpartition("/")[2]
    if name in ("", ".", ".."):
        return directory
    return directory.rstrip("/") + "/" + name
