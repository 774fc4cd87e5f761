"""The `dfs evict` command: end the session of a mount that others are waiting for."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("mount", metavar="MOUNT", type=nonempty, help="mount name from dfs status")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    invocation.namenode.evict(args.mount)
    invocation.line(f"{args.mount}: evicted")


COMMAND = Command(
    examples="""\
  dfs evict node7:/mnt/dfs

Use this when clients are waiting for a mount whose host is down; otherwise they wait for DFS_SESSION_GRACE. The mount
loses its locks and directory leases. If it reconnects, it replays its unflushed changes and stores conflicting
ones under /lost+found/MOUNT/. If several mounts share the name, the disconnected ones are evicted, or else all.""",
    configure=_configure,
    run=_run,
)
