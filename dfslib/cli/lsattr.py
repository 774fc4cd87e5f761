"""The `dfs lsattr` command: show which files are immutable."""

from __future__ import annotations

import argparse

from dfslib.cli.chattr import IMMUTABLE
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_read, remote_path


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "paths", metavar="PATH", type=remote_path, nargs="+", help="a file, or a directory whose files to list"
    )
    parser.add_argument("-R", "--recursive", action="store_true", help="list subdirectories recursively")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in expand_for_read(invocation, args.paths):
        with invocation.reporting():
            for found in invocation.walker(None if args.recursive else 1).walk(path):
                if found.info.is_file:
                    with invocation.reporting():
                        mark = "i" if IMMUTABLE in invocation.namenode.listxattr(found.path) else "-"
                        invocation.line(f"{mark} {invocation.name(found.path)}")


COMMAND = Command(
    examples="""\
  dfs lsattr /models/large.bin
  dfs lsattr -R /models | grep ^i

Each line begins with i if the file is immutable (see dfs chattr), and with - otherwise.""",
    configure=_configure,
    run=_run,
)
