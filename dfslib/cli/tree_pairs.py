"""The two trees of `sync` and `diff`: which side each is on, and that they are two."""

from __future__ import annotations

import argparse
import errno
import os
import stat
from typing import TYPE_CHECKING, Any

from dfslib.cli.arguments import nonempty
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import SCHEME, SidedPath, beside_local, missing_beside_local

if TYPE_CHECKING:
    from dfslib.client.trees.selection import Selection
    from dfslib.client.trees.sides import Side


class _Rule(argparse.Action):
    """--include and --exclude in one list, as their order counts."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, value: Any, option: str | None = None
    ) -> None:
        namespace.rules = [*namespace.rules, (value, option == "--include")]


def add_selection_arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(rules=[])
    for option, text in (("--exclude", "leave out what matches"), ("--include", "take what matches")):
        parser.add_argument(option, metavar="PATTERN", dest="rules", type=nonempty, action=_Rule, help=text)


def selection_of(args: argparse.Namespace) -> Selection | None:
    from dfslib.client.trees.selection import Rule, Selection

    return Selection([Rule(*rule) for rule in args.rules]) if args.rules else None


def two_trees(
    invocation: Invocation, first: str, second: str, *, may_be_new: bool, lists_xattrs: bool = False
) -> tuple[Side, Side]:
    """A and B. Raises SystemExit where it is not clear which is of DFS, and OSError where A is missing, or B unless it
    `may_be_new`, where one alone is a directory, and where they are the same or one is in the other."""
    places = beside_local([first, second])
    both = all(place.is_remote for place in places)
    if both and not all(word.startswith(("/", SCHEME)) for word in (first, second)):
        invocation.complain("which side is in DFS? Begin it with dfs:, as in dfs:/projects")
        raise SystemExit(2)
    a, b = (_side(invocation, place, lists_xattrs=lists_xattrs) for place in places)
    found, there = a.status("", follow=True), b.status("", follow=True)
    if found is None:
        if both and os.path.lexists(places[0].path):
            raise missing_beside_local(places[0].path)
        text = os.strerror(errno.ENOENT)
        if there is not None:
            text += f", but {places[1]} is there: the source comes first"
        raise FileNotFoundError(errno.ENOENT, text, str(places[0]))
    if there is not None and stat.S_ISDIR(found.st_mode) != stat.S_ISDIR(there.st_mode):
        text = "one is a directory and the other is none"
        raise OSError(errno.EISDIR, text, str(places[0]), None, str(places[1]))
    if there is None and not may_be_new:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(places[1]))
    if both:
        _check_apart(invocation, places[0].path, places[1].path)
    return a, b


def _side(invocation: Invocation, place: SidedPath, *, lists_xattrs: bool) -> Side:
    from dfslib.client.trees.local_side import LocalSide
    from dfslib.client.trees.remote_side import RemoteSide

    if place.is_remote:
        return RemoteSide(invocation.namenode.transport, place.path, lists_xattrs=lists_xattrs)
    return LocalSide(place.path)


def _check_apart(invocation: Invocation, a: str, b: str) -> None:
    """By inodes: symbolic links lead to the same one by other names."""
    lines = [_inodes(invocation, path) for path in (a, b)]
    if lines[0][:1] == lines[1][:1] and lines[0][0] is not None:
        raise OSError(errno.EINVAL, "both are the same", a, None, b)
    if lines[0][0] in lines[1] or (lines[1][0] is not None and lines[1][0] in lines[0]):
        raise OSError(errno.EINVAL, "one is in the other", a, None, b)


def _inodes(invocation: Invocation, path: str) -> list[int | None]:
    """Return the inodes of a path and of its ancestors; None for what does not exist. Above an existing directory they
    are found by `..`, because a symbolic link's target has other ancestors than the link."""
    from dfslib.client import remote_paths

    found: list[int | None] = []
    place = remote_paths.plain(path)
    while True:
        try:
            info = invocation.namenode.stat(place)
        except FileNotFoundError:
            info = None
        except PermissionError:
            if not place.endswith("/.."):
                raise
            return found  # the token cannot reach further ancestors by this route
        if info is not None and info.is_dir and place.endswith("/..") and found[-1:] == [info.ino]:
            return found
        found.append(None if info is None else info.ino)
        place = f"{place}/.." if info is not None and info.is_dir else os.fsdecode(remote_paths.parent(place))
