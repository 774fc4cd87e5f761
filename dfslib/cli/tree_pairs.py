"""Resolve and validate the two trees that `sync` and `diff` compare.

A tree in another cluster is `dfs://HOST/PATH`, where HOST is a profile, a host or HOST:PORT.
"""

from __future__ import annotations

import argparse
import errno
import os
import stat
from typing import TYPE_CHECKING, Any

from dfslib.cli.arguments import nonempty
from dfslib.cli.destinations import side_of
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import CLUSTER_SCHEME, SCHEME, classify_paths

if TYPE_CHECKING:
    from dfslib.client.namenode import HttpNameNode
    from dfslib.client.trees.selection import Selection
    from dfslib.client.trees.sides import Side


class _Rule(argparse.Action):
    """Collects --include and --exclude in one list, because their order matters."""

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, value: Any, option: str | None = None
    ) -> None:
        namespace.rules = [*namespace.rules, (value, option == "--include")]


def add_selection_arguments(parser: argparse.ArgumentParser) -> None:
    parser.set_defaults(rules=[])
    for option, text in (("--exclude", "skip matching files"), ("--include", "include matching files")):
        parser.add_argument(option, metavar="PATTERN", dest="rules", type=nonempty, action=_Rule, help=text)


def selection_of(args: argparse.Namespace) -> Selection | None:
    from dfslib.client.trees.selection import Rule, Selection

    return Selection([Rule(*rule) for rule in args.rules]) if args.rules else None


def two_trees(
    invocation: Invocation, first: str, second: str, *, may_be_new: bool, lists_xattrs: bool = False
) -> tuple[Side, Side]:
    """Return the local or DFS tree for each of two path arguments.

    Raises UsageError if it is unclear which path is in DFS. Raises OSError if the first is missing, the second is
    missing without `may_be_new`, only one is a directory, or they overlap.
    """
    (of_a, word_a), (of_b, word_b) = (_split_cluster(invocation, word) for word in (first, second))
    if of_a.url == of_b.url:
        of_b = of_a
    places = classify_paths([word_a, word_b])
    shown = [
        str(place) if given is invocation else word
        for place, given, word in zip(places, (of_a, of_b), (first, second), strict=True)
    ]
    both = all(place.is_remote for place in places)
    if not (first.startswith(SCHEME) or second.startswith(SCHEME)):
        raise UsageError("cannot determine which path is in DFS: begin each that is with dfs:, as in dfs:/projects")
    a, b = side_of(of_a, places[0], lists_xattrs=lists_xattrs), side_of(of_b, places[1], lists_xattrs=lists_xattrs)
    found, there = a.status("", follow=True), b.status("", follow=True)
    if found is None:
        text = os.strerror(errno.ENOENT)
        if there is not None:
            text += f", but {shown[1]} exists: the source comes first"
        raise FileNotFoundError(errno.ENOENT, text, shown[0])
    if there is not None and stat.S_ISDIR(found.st_mode) != stat.S_ISDIR(there.st_mode):
        text = "one is a directory and the other is not"
        raise OSError(errno.EISDIR, text, shown[0], None, shown[1])
    if there is None and not may_be_new:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), shown[1])
    if both and (of_a is of_b or of_a.namenode.status().cluster_id == of_b.namenode.status().cluster_id):
        _check_apart(of_a.namenode, places[0].path, of_b.namenode, places[1].path)
    return a, b


def _check_apart(of_a: HttpNameNode, a: str, of_b: HttpNameNode, b: str) -> None:
    """Raise OSError if two DFS paths are the same or nested. Inodes are compared, so symbolic links are detected."""
    lines = [_inodes(of_a, a), _inodes(of_b, b)]
    if lines[0][:1] == lines[1][:1] and lines[0][0] is not None:
        raise OSError(errno.EINVAL, "both paths are the same file", a, None, b)
    if lines[0][0] in lines[1] or (lines[1][0] is not None and lines[1][0] in lines[0]):
        raise OSError(errno.EINVAL, "one path is inside the other", a, None, b)


def _inodes(namenode: HttpNameNode, path: str) -> list[int | None]:
    """Return the inode numbers of a path and its ancestors, with None for those that do not exist.

    The ancestors of an existing directory are found through `..`, because a symbolic link's target has different
    ancestors than the link. A snapshot is not inside the live directory through which it is reached.
    """
    from dfslib.client import remote_paths
    from dfslib.model import is_in_snapshot

    found: list[int | None] = []
    place = remote_paths.plain(path)
    while True:
        try:
            info = namenode.stat(place)
        except FileNotFoundError:
            info = None
        except PermissionError:
            if not place.endswith("/.."):
                raise
            return found  # the token cannot reach further ancestors by this route
        if info is not None and info.is_dir and place.endswith("/..") and found[-1:] == [info.ino]:
            return found
        if found and is_in_snapshot(found[-1] or 0) and not (info and is_in_snapshot(info.ino)):
            return found
        found.append(None if info is None else info.ino)
        place = f"{place}/.." if info is not None and info.is_dir else os.fsdecode(remote_paths.parent(place))


def _split_cluster(invocation: Invocation, word: str) -> tuple[Invocation, str]:
    """Return the context of the cluster that a path argument names, and the argument without its host.

    Another cluster gets only the token stored for it, never DFS_TOKEN. Raises UsageError for an invalid host.
    """
    if not word.startswith(CLUSTER_SCHEME):
        return invocation, word
    from dfslib.config import ConfigError  # imported late to keep --help fast
    from dfslib.runtime.shown_token import stored_token
    from dfslib.server_urls import full_urls

    host, slash, path = word.removeprefix(CLUSTER_SCHEME).partition("/")
    path = path.lstrip("/")
    try:
        if not host or not slash:
            raise ValueError("it needs a host and a path")
        urls = _urls_of(host)
    except (ValueError, ConfigError) as error:
        raise UsageError(f"invalid dfs://HOST/PATH: {error}") from None  # do not echo it: it may contain a token
    if set(urls) == set(full_urls(invocation.url)):
        return invocation, f"{SCHEME}/{path}"
    return invocation.at(",".join(urls), stored_token(urls)), f"{SCHEME}/{path}"


def _urls_of(host: str) -> tuple[str, ...]:
    """Return a profile's URLs or a host's. A host is reached over HTTPS if a login is stored for that."""
    from dfslib.cli import profiles
    from dfslib.runtime import logins
    from dfslib.server_urls import check_url, full_urls, with_scheme

    if (url := profiles.read(profiles.profiles_path(os.environ)).urls.get(host)) is not None:
        return full_urls(url)
    plain = full_urls(host)
    for url in plain:
        check_url(url)
    secure = tuple(with_scheme(url, "https") for url in plain)
    for urls in (secure, tuple(f"https://{part}/" for part in host.split(","))):
        if all(logins.find(url) for url in urls):
            return urls
    return plain
