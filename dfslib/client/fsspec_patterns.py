"""Decide whether a path given to fsspec is a name or a pattern.

fsspec treats every path with `*`, `?` or `[` as a pattern, so `scan[1].csv` means `scan1.csv`. Here a name that exists
always means itself.
"""

from __future__ import annotations

import glob
import posixpath

from fsspec import AbstractFileSystem


def pattern_of(system: AbstractFileSystem, path: str, *, destructive: bool = False) -> str | None:
    """Return `path` as a glob pattern, or None if it is a literal file name.

    Components that name existing directories are escaped. With `destructive`, brackets are wildcards only in a
    component that also has `*` or `?`. Otherwise removing `scan[1].csv` twice would remove `scan1.csv`.
    """
    parts = path.split("/")
    is_pattern = False
    for index, part in enumerate(path.split("/")):
        if not glob.has_magic(part):
            continue
        only_brackets = "*" not in part and "?" not in part
        if (destructive and only_brackets) or (not is_pattern and system.lexists(_prefix(path, index))):
            parts[index] = glob.escape(part)
        else:
            is_pattern = True
    return "/".join(parts) if is_pattern else None


def _prefix(path: str, index: int) -> str:
    return "/".join(path.split("/")[: index + 1])


def looks_like_pattern(system: AbstractFileSystem, path: object) -> bool:
    """Return whether `path` is an existing name that fsspec would take for a pattern."""
    return isinstance(path, str) and glob.has_magic(path) and bool(system.lexists(path))


def transfer_pairs(
    system: AbstractFileSystem, source: str, target: str, into: bool, recursive: bool, maxdepth: int | None
) -> tuple[list[str], list[str]]:
    """List the source paths and matching target paths for copying the file or directory `source` to `target`.

    fsspec does not expand glob patterns when it is given two such lists. `into` means that `target` is a directory to
    copy into. As in fsspec, a source directory with a trailing slash stands for its contents.
    """
    root = system._strip_protocol(source)
    is_directory = system.isdir(root)
    found = [root]
    if is_directory:
        found = list(system.find(root, maxdepth, withdirs=maxdepth is None, detail=True)) if recursive else []
    if into and not (is_directory and source.endswith("/")):
        target = posixpath.join(target, posixpath.basename(root))
    return found, [target.rstrip("/") + path[len(root) :] for path in found]
