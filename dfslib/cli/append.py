"""The `dfs append` command: append data to a file."""

from __future__ import annotations

import argparse
import os
import sys

from dfslib.cli.arguments import local_name
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation, UsageError
from dfslib.cli.paths import remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("path", metavar="PATH", type=remote_path, help="file in DFS; created if missing")
    parser.add_argument(
        "files",
        metavar="FILE",
        type=local_name,
        nargs="*",
        default=[],
        help="local file; - is standard input (the default)",
    )
    parser.add_argument("--text", metavar="TEXT", help="append TEXT exactly as given, without adding a newline")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if args.text is not None and args.files:
        raise UsageError("give either FILE or --text, not both")
    if args.text is not None:
        with invocation.reporting():
            invocation.namenode.append(args.path, os.fsencode(args.text))
        return
    for file in args.files or ["-"]:
        with invocation.reporting():
            if file == "-":
                invocation.namenode.append(args.path, sys.stdin.buffer)
            else:
                with open(file, "rb") as content:  # noqa: PTH123  Path would normalize the name
                    invocation.namenode.append(args.path, content)


COMMAND = Command(
    examples="""\
  date | dfs append /log
  dfs append /log yesterday.log today.log
  dfs append /log --text $'done\\n'

Each append is atomic: readers see all of it or none of it, and concurrent appends do not overwrite each other.""",
    configure=_configure,
    run=_run,
)
