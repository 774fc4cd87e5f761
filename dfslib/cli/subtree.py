"""A path of DFS and all that is below it, one after the other, as find(1) meets them. Follows no symbolic link."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from dfslib.cli.invocation import Invocation
    from dfslib.client.entry import Entry
    from dfslib.client.results import FileInfo

ANY_DEPTH: Final = 1 << 30


class Found(NamedTuple):
    """`path` begins as the top was written; `depth` is 0 for that."""

    path: str
    info: FileInfo
    depth: int


def join(directory: str, name: str) -> str:
    return directory + name if directory.endswith("/") else f"{directory}/{name}"


def subtree(
    invocation: Invocation, top: str, *, deepest: int = ANY_DEPTH, contents_first: bool = False
) -> Iterator[Found]:
    """`top` itself and, sorted by name, what is below it. Raises OSError where `top` cannot be had; a directory below
    that cannot be read is reported, and the others go on."""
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
