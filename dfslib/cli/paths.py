"""The paths of DFS on a command line: `dfs:/x` is `/x`, and what exists may be named by a pattern, as in a shell.

A command takes words of type `remote_path`, and gives those that name something that exists to `existing` where it
only reads, to `to_change` where it changes something. A pattern is matched against the namenode's listings, of the
directories that it leads through alone.
"""

from __future__ import annotations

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
"""What a path of DFS may begin with, and has to beside local ones."""
_MAGIC: Final = re.compile(r"[*?[]")
_ESCAPED: Final = re.compile(r"\\([*?\[\\])")
_NEGATED: Final = re.compile(r"(?<!\[)\[\^")
"""As shells have it, beside `[!`."""
_ALL_BELOW: Final = re.compile(r"(^|/)\*\*(/*)$")
"""At the end `**` would stand for the directory itself too: `rm -r '/a/**'` keeps /a."""


def remote_path(word: str) -> str:
    """The type of an argument that is a path of DFS."""
    return nonempty(nonempty(word).removeprefix(SCHEME))


def either_path(word: str) -> str:
    """The type of an argument that is a path of DFS or a local one: `beside_local` tells which."""
    remote_path(word)
    return word


class SidedPath(NamedTuple):
    """A path with the side that it is on."""

    path: str
    is_remote: bool

    def __str__(self) -> str:
        return SCHEME * self.is_remote + self.path


def beside_local(words: Sequence[str]) -> list[SidedPath]:
    """Paths of a command that also takes local ones. Where one begins with `dfs:` the others are local, else all are of
    DFS."""
    any_marked = any(word.startswith(SCHEME) for word in words)
    return [
        SidedPath(remote_path(word), True) if word.startswith(SCHEME) or not any_marked else SidedPath(word, False)
        for word in words
    ]


def matches(invocation: Invocation, word: str) -> list[str]:
    """The paths that a word stands for. One without `*?[` is itself, there or not; so is one that exists by this very
    name. Else it is a pattern: `*` and `?` match no slash and no dot at the beginning of a name, `**` any number of
    directories, or at the end all that is below; `\\*` is a star. Empty where nothing matches."""
    if not _MAGIC.search(word):
        return [word]
    try:
        invocation.namenode.lstat(word)
        return [word]
    except (FileNotFoundError, NotADirectoryError):
        pass
    pattern = _ALL_BELOW.sub(r"\1**/*\2", _NEGATED.sub("[!", _ESCAPED.sub(r"[\1]", word)))
    return list(dict.fromkeys(invocation.namenode.glob(pattern, recursive=True, prefer_names=True)))


def existing(invocation: Invocation, words: Iterable[str], *, whole: bool = False) -> list[str]:
    """What the words name, in their order, for a command that reads. A pattern without a match is reported as a missing
    file is, and the others go on. `whole`: directories are taken with all that is in them, so that what matches below
    another match is left out."""
    found: list[str] = []
    for word in words:
        with invocation.reporting():
            paths = matches(invocation, word)
            if not paths:
                raise no_match(word)
            found += _tops(paths) if whole else paths
    return found


def to_change(
    invocation: Invocation, words: Iterable[str], *, whole: bool = False, missing_ok: bool = False
) -> list[str]:
    """As `existing`, for a command that changes something: where a pattern has no match that is an error before
    anything is changed (OSError); with `missing_ok` it is none."""
    found: list[str] = []
    for word in words:
        paths = matches(invocation, word)
        if not paths and not missing_ok:
            raise no_match(word)
        found += _tops(paths) if whole else paths
    return found


def to_take_away(invocation: Invocation, words: Sequence[str], *, whole: bool, missing_ok: bool = False) -> list[str]:
    """As `to_change`, for a command after which the paths are no more. In an empty folder a shell passes on `*` as it
    is written: what is meant by that is no file of DFS (OSError)."""
    for word in words:
        if _MAGIC.search(word.partition("/")[0]) and matches(invocation, word) != [word]:
            text = f"it may have been meant for local files: in DFS it is {shlex.quote('/' + word)}"
            raise OSError(errno.EINVAL, text, word)
    return to_change(invocation, words, whole=whole, missing_ok=missing_ok)


def explained(invocation: Invocation, error: OSError, source: str) -> OSError:
    """The error of a copy within DFS. Where `source` is a local file and none of DFS it says how that is copied."""
    with contextlib.suppress(OSError):
        if isinstance(error, FileNotFoundError) and os.path.lexists(source):
            try:
                invocation.namenode.lstat(source)
            except FileNotFoundError:
                return missing_beside_local(source)
    return error


def missing_beside_local(path: str) -> OSError:
    """There is a local file of this name."""
    text = "not in DFS; it is a local one where the other path begins with dfs:, as in dfs:/x"
    return FileNotFoundError(errno.ENOENT, text, path)


def no_match(word: str) -> OSError:
    return FileNotFoundError(errno.ENOENT, "no match", word)


def _tops(paths: list[str]) -> list[str]:
    """Those that are below none of the others."""
    found = {path.rstrip("/") for path in paths}
    return [path for path in paths if not any(above in found for above in _above(path.rstrip("/")))]


def _above(path: str) -> Iterator[str]:
    while (path := path.rpartition("/")[0]) != "":
        yield path
