"""Finds the paths that match a pattern, and lists only the directories that the pattern passes through."""

from __future__ import annotations

import fnmatch
import os
import posixpath
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from dfslib.client import patterns
from dfslib.client.operations import Operations
from dfslib.client.walking import ANY_DEPTH, Found, OnError, Walker
from dfslib.errors import NOTHING_THERE
from dfslib.model import SNAPSHOTS


class Glob(NamedTuple):
    """A search for patterns. `*` and `?` match within one name. `**` enters no symbolic links.

    - `on_error`: called for a directory that exists but cannot be read. Without it, the error is raised.
    - `recursive`: `**` matches any number of directories. Otherwise it is the same as `*`.
    - `hidden`: wildcards also match a dot at the start of a name.
    - `prefer_names`: a part of the pattern that is the name of an entry matches only that entry.
    - `brackets`: a part without `*` or `?` can be a pattern. Turn this off before removing or changing the matches,
      or a second removal of `scan[1].csv` would take `scan1.csv`.
    - `enters_links`: `*`, `?` and brackets can stand for a symbolic link to a directory on the way to a match.
    - `max_depth`: the most names that a match has from the first `**` on.
    - `is_shell`: the pattern has the commands' dialect (patterns.py) instead of Python's.
    """

    operations: Operations
    on_error: OnError | None = None
    recursive: bool = True
    hidden: bool = False
    prefer_names: bool = True
    brackets: bool = True
    enters_links: bool = True
    max_depth: int = ANY_DEPTH
    is_shell: bool = False

    def is_name(self, word: str) -> bool:
        """Whether `word` means only itself, because it has no wildcards or such a file exists."""
        try:
            return not patterns.has_wildcards(word) or self.operations.find(word, follow=False) is not None
        except PermissionError:  # a token for /team/a may not ask for /team/*; a search repeats any other refusal
            return False

    def matches(self, pattern: str, below: str = "") -> list[Found]:
        """Return the files that match, each once, sorted within each directory. `below` is a literal directory.

        A pattern that ends in a slash matches only directories, and their paths end in one too.
        """
        base = posixpath.join(below, "/" if pattern.startswith("/") else "")
        found = self._match(base, [part for part in pattern.split("/") if part], self.max_depth) if pattern else ()
        if pattern.endswith("/"):
            is_deep = self.recursive and posixpath.basename(pattern.rstrip("/")) == "**"  # it stands for no link
            directories = (one for one in found if (one.info if is_deep else self._walker.target(one)).is_dir)
            found = (one._replace(path=posixpath.join(one.path, "")) for one in directories)
        return list({one.path: one for one in found}.values())

    @property
    def _walker(self) -> Walker:
        return Walker(self.operations, self._fail)

    def _fail(self, error: OSError) -> None:
        if error.errno in NOTHING_THERE:
            return
        if self.on_error is None:
            raise error
        self.on_error(error)

    def _match(self, base: str, parts: list[str], depth: int, listed: list[Found] | None = None) -> Iterable[Found]:
        """Yield the matches of `parts` in `base`, which is empty or ends in a slash, and may already be `listed`.

        `depth` is what is left of `max_depth`.
        """
        if not parts:
            return filter(None, [self._walker.find(base)])
        part, rest = parts[0], parts[1:]
        if part == "**" and self.recursive and not (self.prefer_names and self.is_name(base + part)):
            return self._match_any_depth(base, rest, depth)
        if not patterns.has_wildcards(part, brackets=self.brackets or (self.is_shell and "\\[" in part)):
            is_unlisted = listed is None or os.fsencode(part) in (b".", b"..", SNAPSHOTS)
            if not is_unlisted and all(one.name != part for one in listed or ()):
                return ()
            if rest:
                return self._match(f"{base}{part}/", rest, depth)
            return filter(None, [self._walker.find(base + part, follow=False)])
        entries = list(self._walker.listing(base)) if listed is None else listed
        match = (patterns.for_text(part) if self.is_shell else re.compile(fnmatch.translate(part))).match
        hidden = self.hidden or part.startswith(".")
        found = [one for one in entries if self.prefer_names and one.name == part] or [
            one for one in entries if match(one.name) and (hidden or not one.name.startswith("."))
        ]
        if not rest:
            return found
        directories = (one for one in found if (self._walker.target(one) if self.enters_links else one.info).is_dir)
        return (below for one in directories for below in self._match(f"{one.path}/", rest, depth))

    def _match_any_depth(self, base: str, rest: list[str], depth: int) -> Iterator[Found]:
        """Yield the matches of `**` followed by `rest`."""
        depth -= sum(part != "**" for part in rest)
        if depth < 0 or (top := self._walker.find(base)) is None or not top.info.is_dir:
            return
        if not rest:
            walker = self._walker._replace(max_depth=depth, hidden=self.hidden)
            yield from (found for found in walker.below(top) if found.path)
            return
        for directory, entries in self._walker._replace(max_depth=depth + 1).listings(top):
            left = depth - directory.depth + sum(part != "**" for part in rest)
            yield from self._match(posixpath.join(directory.path, ""), rest, left, entries)
            entries[:] = [one for one in entries if self.hidden or not one.name.startswith(".")]
