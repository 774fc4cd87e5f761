"""`dfs evict`."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mount", metavar="MOUNT", type=nonempty, help="its name as dfs status shows it")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    invocation.namenode.evict(args.mount)
    invocation.line(f"{args.mount}: evicted")


COMMAND = Command(
    examples="""\
  dfs evict node7:/mnt/dfs

Use it when others wait for a mount whose host is down; without it they wait for DFS_SESSION_GRACE. The mount's locks
and directories go to others. If it comes back it replays its unflushed changes, and stores those that conflict under
/lost+found/MOUNT/. If several mounts have the name, those that are away are evicted, or else all of them.""",
    configure=_configure,
    run=_run,
)
