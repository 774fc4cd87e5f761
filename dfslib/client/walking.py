"""Walks of DFS trees, for `walk`, `glob`, fsspec and the recursive commands. This module must stay quick to import."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

from dfslib.errors import NOTHING_THERE, is_fatal

if TYPE_CHECKING:
    from dfslib.client.operations import Operations
    from dfslib.client.results import FileInfo

T = TypeVar("T")
OnError = Callable[[OSError], object]
ANY_DEPTH: Final = 1 << 30


def depth_first(top: T, children: Callable[[T], Iterable[T]]) -> Iterator[tuple[T, bool]]:
    """Yield each node of a tree twice: with False before the nodes below it, and with True after them.

    `children` is called after the first of the two, so the caller can still prune the node.
    """
    yield top, False
    stack = [(top, iter(children(top)))]
    while stack:
        if (node := next(stack[-1][1], None)) is None:
            yield stack.pop()[0], True
        else:
            yield node, False
            stack.append((node, iter(children(node))))


class Found(NamedTuple):
    """A file that a walk has reached. `path` begins with the start path as it was given, whose `depth` is 0."""

    path: str
    info: FileInfo
    depth: int = 0
    parent: Found | None = None

    @property
    def name(self) -> str:
        return self.path.rstrip("/").rpartition("/")[2] or "/"


class Walker(NamedTuple):
    """Walks trees depth first, in the order of names.

    - `on_error`: called for a directory that cannot be listed, which is then skipped. Without it, a missing directory
      is skipped and other errors are raised. An unreachable cluster or a refused token always raises.
    - `max_depth`: the depth of the deepest entries.
    - `follow_links`: enter symbolic links to directories, except those that lead back to an ancestor.
    - `hidden`: include names that begin with a dot.
    """

    operations: Operations
    on_error: OnError | None = None
    max_depth: int = ANY_DEPTH
    follow_links: bool = False
    hidden: bool = True

    def walk(self, path: str, *, contents_first: bool = False) -> Iterator[Found]:
        """Yield `path` and everything below it, as find(1) does. Raises OSError if `path` itself is inaccessible."""
        return self.below(Found(path, self.operations.attributes(path, follow=False)), contents_first=contents_first)

    def below(self, top: Found, *, contents_first: bool = False) -> Iterator[Found]:
        """Like `walk`, from a file whose attributes are known."""
        return (found for found, is_left in depth_first(top, self.entries) if is_left == contents_first)

    def listings(self, top: Found, *, top_down: bool = True) -> Iterator[tuple[Found, list[Found]]]:
        """Yield the directory `top` and each one below it with its entries, as `os.walk` does.

        With `top_down`, the caller may remove and reorder entries, and the walk follows that.
        """

        def read(directories: Iterable[Found]) -> Iterator[tuple[Found, list[Found]]]:
            for directory in directories:
                try:
                    entries = list(self._read(directory.path, directory))
                except OSError as error:
                    self.fail(error)
                else:
                    yield directory, entries

        for first in read([top]):
            for listing, is_left in depth_first(first, lambda listing: read(filter(self._enters, listing[1]))):
                if is_left != top_down:
                    yield listing

    def entries(self, directory: Found) -> Iterable[Found]:
        """Return the entries of a directory that the walk enters, and none for anything else."""
        return self.listing(directory.path, directory) if self._enters(directory) else ()

    def listing(self, path: str, directory: Found | None = None) -> Iterator[Found]:
        """Yield the entries of the directory at `path`, fetching them as needed. An empty path means the root."""
        try:
            yield from self._read(path, directory)
        except OSError as error:
            self.fail(error)

    def find(self, path: str, *, follow: bool = True) -> Found | None:
        """Return the file at `path` as the start of a walk, or None after an error that is not raised."""
        try:
            return Found(path, self.operations.attributes(path or "/", follow=follow))
        except OSError as error:
            self.fail(error)
            return None

    def target(self, found: Found) -> FileInfo:
        """Return the attributes of the file that a symbolic link leads to. Anything else keeps its own.

        So does a link that is broken, or that leads where the client may not go.
        """
        try:
            return self.operations.attributes(found.path) if found.info.is_symlink else found.info
        except OSError as error:
            if error.errno not in NOTHING_THERE and (not isinstance(error, PermissionError) or is_fatal(error)):
                raise
            return found.info

    def is_subdirectory(self, found: Found) -> bool:
        """Whether the walk takes an entry for a directory, at any depth."""
        if not (found.info.is_symlink and self.follow_links):
            return found.info.is_dir
        target, above = self.target(found), found.parent
        while above is not None and self.target(above).ino != target.ino:
            above = above.parent
        return target.is_dir and above is None

    def fail(self, error: OSError) -> None:
        """Raise, report or ignore an error, as `on_error` says."""
        if self.on_error is not None and not is_fatal(error):
            self.on_error(error)
        elif error.errno not in NOTHING_THERE:
            raise error

    def _enters(self, found: Found) -> bool:
        return found.depth < self.max_depth and self.is_subdirectory(found)

    def _read(self, path: str, directory: Found | None) -> Iterator[Found]:
        prefix, depth = posixpath.join(path, ""), 1 if directory is None else directory.depth + 1
        for entry in self.operations.entries(path or "/"):
            if self.hidden or not entry.name.startswith("."):
                yield Found(prefix + entry.name, entry.info, depth, directory)
