"""The `dfs ln` command: create hard or symbolic links."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.destinations import destination_pairs, remote_is_directory
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_write, remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("targets", metavar="TARGET", type=nonempty, nargs="+", help="file to link to")
    parser.add_argument("link", metavar="LINK", type=remote_path, help="the new name, or a directory for it")
    parser.add_argument("-s", "--symbolic", action="store_true", help="create a symbolic link, not a hard link")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    targets = args.targets if args.symbolic else expand_for_write(invocation, map(remote_path, args.targets))
    for target, place in destination_pairs(targets, args.link, remote_is_directory(invocation)):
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
