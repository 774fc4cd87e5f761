"""The `dfs tree` command: list directories recursively as a tree."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any

from dfslib.cli.arguments import whole_number
from dfslib.cli.colours import Colours, add_colour, rewrite
from dfslib.cli.command import Command, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.listing import as_json
from dfslib.cli.paths import expand_for_read, remote_path
from dfslib.cli.subtree import join

if TYPE_CHECKING:
    from dfslib.client.entry import Entry


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="*", default=["/"])
    parser.add_argument("-L", dest="depth", metavar="N", type=whole_number(1, 10_000), help="descend at most N levels")
    add_colour(parser)
    add_json(parser)


class _Tree:
    def __init__(self, invocation: Invocation, depth: int | None, colours: Colours) -> None:
        self._invocation = invocation
        self._colours = colours
        self._depth = depth
        self.directories = 0
        self.files = 0

    def print(self, top: str) -> None:
        self._invocation.line(self._invocation.name(top))
        stack = [self._level(top, "")]
        while stack:
            level = stack[-1]
            if not level:
                stack.pop()
                continue
            path, prefix, entry, last = level.pop()
            name = self._colours.paint(self._invocation.name(entry.name), entry.info, entry.name)
            arrow = f" -> {self._invocation.name(entry.info.target)}" if entry.is_symlink else ""
            self._invocation.line(f"{prefix}{'└── ' if last else '├── '}{name}{arrow}")
            self._count(entry)
            if entry.is_dir and (self._depth is None or len(stack) < self._depth):
                stack.append(self._level(path, prefix + ("    " if last else "│   ")))

    def _level(self, path: str, prefix: str) -> list[tuple[str, str, Entry, bool]]:
        """Return (path, prefix, entry, is last) for each entry of a directory, in reverse order for use as a stack."""
        entries = self._entries(path)
        found = [(join(path, entry.name), prefix, entry, entry is entries[-1]) for entry in entries]
        return found[::-1]

    def json(self, top: str) -> dict[str, Any]:
        """Return the tree at `top` as nested objects; each directory lists its children in `entries`."""
        root: dict[str, Any] = as_json(top, self._invocation.namenode.stat(top))
        pending = [(top, root, 0)] if root["type"] == "directory" else []
        while pending:
            path, node, depth = pending.pop()
            if self._depth is not None and depth >= self._depth:
                continue
            node["entries"] = []
            for entry in self._entries(path):
                below = as_json(join(path, entry.name), entry.info, entry.name)
                node["entries"].append(below)
                if entry.is_dir:
                    pending.append((below["path"], below, depth + 1))
        return root

    def _entries(self, path: str) -> list[Entry]:
        with self._invocation.reporting():
            return self._invocation.namenode.ls(path)
        return []

    def _count(self, entry: Entry) -> None:
        if entry.is_dir:
            self.directories += 1
        else:
            self.files += 1


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    tree = _Tree(invocation, args.depth, Colours(args.color, invocation.on_terminal))
    found = []
    for path in expand_for_read(invocation, args.paths):
        with invocation.reporting():
            if args.json:
                found.append(tree.json(path))
            else:
                tree.print(path)
    if args.json:
        invocation.json(found)
    else:
        invocation.line(
            f"\n{_plural(tree.directories, 'directory', 'directories')}, {_plural(tree.files, 'file', 'files')}"
        )


def _plural(count: int, one: str, many: str) -> str:
    return f"{count} {one if count == 1 else many}"


COMMAND = Command(
    examples="""\
  dfs tree /projects
  dfs tree -L 2""",
    configure=_configure,
    run=_run,
    rewrite=rewrite,
)
