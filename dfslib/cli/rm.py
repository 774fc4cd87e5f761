"""The `dfs rm` command: remove files, and directories with -r."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_removal, remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-r", "-R", "--recursive", action="store_true", help="remove directories and their contents")
    parser.add_argument("-f", "--force", action="store_true", help="ignore missing files")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in expand_for_removal(invocation, args.paths, whole=args.recursive, missing_ok=args.force):
        with invocation.reporting():
            try:
                invocation.namenode.rm(path, recursive=args.recursive)
            except FileNotFoundError:
                if not args.force:
                    raise


COMMAND = Command(
    examples="""\
  dfs rm /notes.txt /todo.txt
  dfs rm -r /projects/old
  dfs rm '/logs/*.old'

dfs delete is an alias.""",
    configure=_configure,
    run=_run,
)
