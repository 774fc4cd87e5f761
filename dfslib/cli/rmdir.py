"""The `dfs rmdir` command: remove empty directories."""

from __future__ import annotations

import argparse

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_removal, remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-p", "--parents", action="store_true", help="also remove parents that become empty")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in expand_for_removal(invocation, args.paths, whole=False):
        with invocation.reporting():
            invocation.namenode.rmdir(path)
            above = path.strip("/").rpartition("/")[0]
            while args.parents and above:
                invocation.namenode.rmdir(f"/{above}")
                above = above.rpartition("/")[0]


COMMAND = Command(
    examples="""\
  dfs rmdir /projects/old
  dfs rmdir -p /a/b/c                       /a/b/c, then /a/b, then /a

To remove a directory that is not empty, use dfs rm -r.""",
    configure=_configure,
    run=_run,
)
