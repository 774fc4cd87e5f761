"""Walk a DFS directory tree depth first, as find(1) does, without following symbolic links."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from dfslib.cli.invocation import Invocation
    from dfslib.client.entry import Entry
    from dfslib.client.results import FileInfo

ANY_DEPTH: Final = 1 << 30


class Found(NamedTuple):
    """A file found by a walk. `path` begins with the start path as typed, and `depth` is 0 for the start path."""

    path: str
    info: FileInfo
    depth: int


def join(directory: str, name: str) -> str:
    return directory + name if directory.endswith("/") else f"{directory}/{name}"


def subtree(
    invocation: Invocation, top: str, *, deepest: int = ANY_DEPTH, contents_first: bool = False
) -> Iterator[Found]:
    """Yield `top` and everything below it, sorted by name.

    Raises OSError if `top` is inaccessible. An unreadable directory is reported and skipped.
    """
    first = Found(top, invocation.namenode.lstat(top), 0)
    open_directories = [(first, _entries(invocation, first, deepest))]
    if not contents_first:
        yield first
    while open_directories:
        directory, entries = open_directories[-1]
        entry = next(entries, None)
        if entry is None:
            open_directories.pop()
            if contents_first:
                yield directory
            continue
        found = Found(join(directory.path, entry.name), entry.info, directory.depth + 1)
        if entry.is_dir:
            open_directories.append((found, _entries(invocation, found, deepest)))
        if not (entry.is_dir and contents_first):
            yield found


def _entries(invocation: Invocation, found: Found, deepest: int) -> Iterator[Entry]:
    if found.info.is_dir and found.depth < deepest:
        with invocation.reporting():
            yield from invocation.namenode.scandir(found.path)
