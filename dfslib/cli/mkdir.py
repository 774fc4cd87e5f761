"""The `dfs mkdir` command: create directories."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import octal_mode
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-p", "--parents", action="store_true", help="create missing parents; no error if it exists")
    parser.add_argument("-m", "--mode", metavar="MODE", type=octal_mode, help="permission bits in octal (default: 755)")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in args.paths:
        with invocation.reporting():
            invocation.namenode.mkdir(path, parents=args.parents, mode=args.mode)


COMMAND = Command(
    examples="""\
  dfs mkdir /projects
  dfs mkdir -p /projects/site/img""",
    configure=_configure,
    run=_run,
)
