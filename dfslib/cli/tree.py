"""The `dfs tree` command: list directories recursively as a tree."""

from __future__ import annotations

import argparse
import errno
import os
from typing import Any

from dfslib.cli.arguments import whole_number
from dfslib.cli.colours import Colours, add_colour, rewrite
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.listing import as_json
from dfslib.cli.paths import expand_for_read, remote_path
from dfslib.cli.sizes import counted
from dfslib.client.walking import Found, depth_first


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="*", default=["/"])
    parser.add_argument("-L", dest="depth", metavar="N", type=whole_number(1, 10_000), help="descend at most N levels")
    add_colour(parser)
    add_json(parser)


class _Tree:
    def __init__(self, invocation: Invocation, depth: int | None, colours: Colours) -> None:
        self._invocation = invocation
        self._colours = colours
        self._walker = invocation.walker(depth)
        self.directories = 0
        self.files = 0

    def print(self, top: Found) -> None:
        self._invocation.line(self._invocation.name(top.path))
        for (found, branch), is_left in depth_first((top, ""), self._branches):
            if is_left or found is top:
                continue
            name = self._colours.paint(self._invocation.name(found.name), found.info, found.name)
            arrow = f" -> {self._invocation.name(found.info.target)}" if found.info.is_symlink else ""
            self._invocation.line(f"{branch}{name}{arrow}")
            self.directories += found.info.is_dir
            self.files += not found.info.is_dir

    def _branches(self, row: tuple[Found, str]) -> list[tuple[Found, str]]:
        """Return a directory's entries, each with the lines that are drawn before its name."""
        entries, stem = list(self._walker.entries(row[0])), row[1].replace("├── ", "│   ").replace("└── ", "    ")
        return [(entry, stem + ("└── " if entry is entries[-1] else "├── ")) for entry in entries]

    def json(self, top: Found) -> dict[str, Any]:
        """Return the tree at `top` as nested objects; each directory lists its children in `entries`."""
        nodes = {top.path: as_json(top.path, top.info)}
        for directory, entries in self._walker.listings(top) if top.info.is_dir else ():
            below = {entry.path: as_json(entry.path, entry.info, entry.name) for entry in entries}
            nodes[directory.path]["entries"] = list(below.values())
            nodes |= below
        return nodes[top.path]


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    tree = _Tree(invocation, args.depth, Colours(args.color, invocation.on_terminal))
    found = []
    for path in expand_for_read(invocation, args.paths):
        with invocation.reporting():
            top = Found(path, invocation.namenode.stat(path))
            if args.json:
                found.append(tree.json(top))
            elif top.info.is_dir:
                tree.print(top)
            else:
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)
    if args.json:
        invocation.json(found)
    else:
        invocation.line(f"\n{counted(tree.directories, 'directory', 'directories')}, {counted(tree.files, 'file')}")


COMMAND = Command(
    examples="""\
  dfs tree /projects
  dfs tree -L 2""",
    configure=_configure,
    run=_run,
    rewrite=rewrite,
)
