"""DFS paths on the command line: the optional `dfs:` prefix and shell-style glob patterns.

A command declares its arguments with type `remote_path`, and expands them with one of the `expand_for_*` functions.
Expansion lists only the directories that the pattern passes through.
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from dfslib.cli.arguments import nonempty
from dfslib.cli.invocation import Invocation

SCHEME: Final = "dfs:"
"""The prefix of a DFS path. It is required if the command line also has local paths."""
CLUSTER_SCHEME: Final = f"{SCHEME}//"
"""The prefix of a path in another cluster."""
_MAGIC: Final = re.compile(r"[*?[]")
_ESCAPED: Final = re.compile(r"\\([*?\[\\])")
_NEGATED: Final = re.compile(r"(?<!\[)\[\^")
"""Matches `[^`, which shells accept as a synonym of `[!`."""
_ALL_BELOW: Final = re.compile(r"(^|/)\*\*(/*)$")
"""Matches a trailing `**`, which must not match the directory itself: `rm -r '/a/**'` keeps /a."""


def remote_path(word: str) -> str:
    """Parse a DFS path argument, removing an optional `dfs:` prefix."""
    if word.startswith(CLUSTER_SCHEME):  # do not echo it: it may contain a token
        raise argparse.ArgumentTypeError("only sync and diff take dfs://HOST/PATH: write --url HOST and dfs:/PATH")
    return nonempty(nonempty(word).removeprefix(SCHEME))


def either_path(word: str) -> str:
    """Validate a path argument that may be local or in DFS. `classify_paths` later decides which."""
    remote_path(word)
    return word


def any_cluster_path(word: str) -> str:
    """Validate a path argument like `either_path`, but also accept `dfs://HOST/PATH`."""
    return word if word.startswith(CLUSTER_SCHEME) else either_path(word)


class SidedPath(NamedTuple):
    """A path, and whether it is in DFS or local."""

    path: str
    is_remote: bool

    def __str__(self) -> str:
        return SCHEME * self.is_remote + self.path


def classify_paths(words: Sequence[str]) -> list[SidedPath]:
    """Classify paths as local or in DFS. If any has the `dfs:` prefix the rest are local; otherwise all are in DFS."""
    any_marked = any(word.startswith(SCHEME) for word in words)
    return [
        SidedPath(remote_path(word), True) if word.startswith(SCHEME) or not any_marked else SidedPath(word, False)
        for word in words
    ]


def matches(invocation: Invocation, word: str) -> list[str]:
    r"""Expand a glob pattern to DFS paths. Return an empty list if nothing matches.

    A word without `*?[`, or one that names an existing file literally, is returned as is. `*` and `?` match neither a
    slash nor a leading dot. `**` matches any number of directories or, at the end, everything below. `\*` is a literal
    star.
    """
    if not _MAGIC.search(word):
        return [word]
    try:
        invocation.namenode.lstat(word)
        return [word]
    except (FileNotFoundError, NotADirectoryError):
        pass
    pattern = _ALL_BELOW.sub(r"\1**/*\2", _NEGATED.sub("[!", _ESCAPED.sub(r"[\1]", word)))
    return list(dict.fromkeys(invocation.namenode.glob(pattern, recursive=True, prefer_names=True)))


def expand_for_read(invocation: Invocation, words: Iterable[str], *, whole: bool = False) -> list[str]:
    """Expand patterns, in order, for a command that only reads. A pattern without a match is reported and skipped.

    Set `whole` if the command is recursive: matches below another match are then omitted.
    """
    found: list[str] = []
    for word in words:
        with invocation.reporting():
            paths = matches(invocation, word)
            if not paths:
                raise no_match(word)
            found += _tops(paths) if whole else paths
    return found


def expand_for_write(
    invocation: Invocation, words: Iterable[str], *, whole: bool = False, missing_ok: bool = False
) -> list[str]:
    """Expand patterns for a command that writes.

    A pattern without a match raises OSError before anything is changed, unless `missing_ok` is set. Set `whole` if the
    command is recursive: matches below another match are then omitted.
    """
    found: list[str] = []
    for word in words:
        paths = matches(invocation, word)
        if not paths and not missing_ok:
            raise no_match(word)
        found += _tops(paths) if whole else paths
    return found


def expand_for_removal(
    invocation: Invocation, words: Sequence[str], *, whole: bool, missing_ok: bool = False
) -> list[str]:
    """Expand patterns, like `expand_for_write`, for a command that removes or moves the paths.

    Raises OSError for a wildcard in the first component of a relative path. In an empty local directory the shell
    passes `*` on unexpanded, and the user did not mean DFS's root.
    """
    for word in words:
        if _MAGIC.search(word.partition("/")[0]) and matches(invocation, word) != [word]:
            text = f"this pattern may have been meant for local files; to match in DFS, write {shlex.quote('/' + word)}"
            raise OSError(errno.EINVAL, text, word)
    return expand_for_write(invocation, words, whole=whole, missing_ok=missing_ok)


def with_local_hint(invocation: Invocation, error: OSError, source: str) -> OSError:
    """Return the error of a copy within DFS, replaced by a usage hint if `source` exists only locally."""
    with contextlib.suppress(OSError):
        if isinstance(error, FileNotFoundError) and os.path.lexists(source):
            try:
                invocation.namenode.lstat(source)
            except FileNotFoundError:
                return local_only_error(source)
    return error


def local_only_error(path: str) -> OSError:
    """Return the error for a path that is missing in DFS but exists locally."""
    text = "not in DFS; to use the local file, begin the other path with dfs:, as in dfs:/x"
    return FileNotFoundError(errno.ENOENT, text, path)


def no_match(word: str) -> OSError:
    return FileNotFoundError(errno.ENOENT, "no match", word)


def _tops(paths: list[str]) -> list[str]:
    """Filter `paths`, dropping each one that lies below another path in the list."""
    found = {path.rstrip("/") for path in paths}
    return [path for path in paths if not any(above in found for above in _ancestors(path.rstrip("/")))]


def _ancestors(path: str) -> Iterator[str]:
    while (path := path.rpartition("/")[0]) != "":
        yield path
