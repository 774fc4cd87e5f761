"""The `dfs ln` command: create hard or symbolic links."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.destinations import destination_pairs
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import SidedPath, expand_sources, in_dfs, remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("targets", metavar="TARGET", type=nonempty, nargs="+", help="file to link to")
    parser.add_argument("link", metavar="LINK", type=remote_path, help="the new name, or a directory for it")
    parser.add_argument("-s", "--symbolic", action="store_true", help="create a symbolic link, not a hard link")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    targets = args.targets if args.symbolic else expand_sources(invocation, map(remote_path, args.targets))
    for (target, _), (place, _) in destination_pairs(invocation, in_dfs(targets), SidedPath(args.link, True)):
        with invocation.reporting():
            if args.symbolic:
                invocation.namenode.symlink(target, place)
            else:
                invocation.namenode.ln(target, place)


COMMAND = Command(
    examples="""\
  dfs ln /notes.txt /also-notes.txt
  dfs ln -s releases/2 /current""",
    configure=_configure,
    run=_run,
)
