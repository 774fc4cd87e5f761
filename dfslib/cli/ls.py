"""The `dfs ls` command: list directories."""

from __future__ import annotations

import argparse
import shutil
import time
from typing import TYPE_CHECKING, Any, Final

from dfslib.cli.colours import Colours, add_colour, rewrite
from dfslib.cli.command import Command, add_human, add_json
from dfslib.cli.invocation import Invocation
from dfslib.cli.listing import as_json, long_lines
from dfslib.cli.paths import expand_for_read, remote_path
from dfslib.cli.sizes import human
from dfslib.cli.tables import in_columns
from dfslib.client.walking import Found

if TYPE_CHECKING:
    from dfslib.client.results import FileInfo

_ORDERS: Final = {"time": "mtime_ns", "size": "size"}


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "paths", metavar="PATH", type=remote_path, nargs="*", default=["/"], help="directory or file (default: /)"
    )
    parser.add_argument("-l", dest="long", action="store_true", help="show mode, links, owner, size and time")
    parser.add_argument("-n", dest="numeric", action="store_true", help="like -l, with numeric owners")
    parser.add_argument("-1", dest="single", action="store_true", help="one name per line")
    parser.add_argument(
        "-a", "--all", action="store_true", help="ignored: names that begin with a dot are always shown"
    )
    parser.add_argument("-t", dest="order", action="store_const", const="time", help="sort by time, newest first")
    parser.add_argument("-S", dest="order", action="store_const", const="size", help="sort by size, largest first")
    parser.add_argument("-r", "--reverse", action="store_true", help="reverse the order")
    parser.add_argument("-R", "--recursive", action="store_true", help="list subdirectories recursively")
    parser.add_argument("-p", dest="slash", action="store_true", help="append a slash to directory names")
    parser.add_argument("-d", dest="itself", action="store_true", help="list a directory itself, not its contents")
    add_colour(parser)
    add_human(parser)
    add_json(parser)


class _Lister:
    def __init__(self, args: argparse.Namespace, invocation: Invocation) -> None:
        self._args = args
        self._invocation = invocation
        self._colours = Colours(args.color, invocation.on_terminal)
        self._blocks: list[str] = []
        self._found: list[dict[str, Any]] = []

    def run(self) -> None:
        paths = expand_for_read(self._invocation, self._args.paths)
        files: list[Found] = []
        directories: list[Found] = []
        for path in paths:
            with self._invocation.reporting():
                info = self._invocation.namenode.lstat(path)
                if info.is_symlink and not (self._args.long or self._args.numeric or self._args.itself):
                    info = self._invocation.namenode.stat(path)
                (directories if info.is_dir and not self._args.itself else files).append(Found(path, info))
        files = self._ordered(files)
        if self._args.json:
            self._found += [as_json(file.path, file.info) for file in files]
        elif files:
            self._print([(file.path, file.info) for file in files])
        headed = self._args.recursive or len(paths) > 1 or len(self._args.paths) > 1
        gap = "\n" if files else ""
        for top in directories:
            for directory, entries in self._invocation.walker(None if self._args.recursive else 1).listings(top):
                self._directory(directory, entries, gap if headed else None)
                gap = "\n"
        if self._args.json:
            self._invocation.json(self._found)

    def _directory(self, directory: Found, entries: list[Found], heading: str | None) -> None:
        """Print a directory's entries. `heading` is what precedes its name, or None to leave that out."""
        entries[:] = self._ordered(entries)
        if self._args.json:
            self._found += [as_json(entry.path, entry.info, entry.name) for entry in entries]
            return
        if heading is not None:
            self._invocation.line(f"{heading}{self._invocation.name(directory.path)}:")
        self._total(entries)
        self._print([(entry.name, entry.info) for entry in entries])

    def _ordered(self, files: list[Found]) -> list[Found]:
        """Sort files as the options request. Ties keep their name order."""
        order = self._args.order
        if order:
            files = sorted(files, key=lambda file: getattr(file.info, _ORDERS[order]), reverse=True)
        return files[::-1] if self._args.reverse else files

    def _total(self, entries: list[Found]) -> None:
        if self._args.long or self._args.numeric:
            total = sum(entry.info.allocated for entry in entries)
            self._invocation.line(f"total {human(total) if self._args.human else -(-total // 1024)}")

    def _name(self, name: str, info: FileInfo) -> str:
        return self._colours.paint(self._invocation.name(name), info, name)

    def _print(self, files: list[tuple[str, FileInfo]]) -> None:
        invocation = self._invocation
        if self._args.slash:
            files = [(name + "/" * (info.is_dir and not name.endswith("/")), info) for name, info in files]
        if self._args.long or self._args.numeric:
            named = [(self._name(name, info) + _arrow(invocation, info), info) for name, info in files]
            lines = long_lines(named, time.time(), human_sizes=self._args.human, numeric=self._args.numeric)
        else:
            lines = [self._name(name, info) for name, info in files]
            if invocation.on_terminal and not self._args.single:
                lines = in_columns(lines, shutil.get_terminal_size().columns)
        invocation.lines(lines)


def _arrow(invocation: Invocation, info: FileInfo) -> str:
    return f" -> {invocation.name(info.target)}" if info.is_symlink else ""


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    _Lister(args, invocation).run()


COMMAND = Command(
    examples="""\
  dfs ls
  dfs ls -lh /projects
  dfs ls -lt /logs                          newest first
  dfs ls -R --json / | jq -r '.[].path'""",
    configure=_configure,
    run=_run,
    rewrite=rewrite,
)
