"""`dfs forget`."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.drain import find_node, whole_id
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("node", metavar="NODE", type=nonempty, help="its id as dfs status shows it, or its URL")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    wanted = whole_id(invocation, args.node)
    node = find_node(invocation.namenode.status(), wanted)
    invocation.namenode.forget(node.id if node else wanted)
    invocation.line(f"{node.id[:8]} ({node.url}): forgotten" if node else f"{wanted}: forgotten")


COMMAND = Command(
    examples="""\
  dfs drain 3f2a77c1 --wait && ssh node7 systemctl stop dfs-datanode && dfs forget 3f2a77c1

One that is still there is refused. The copies that it had no longer count; if it was not drained, blocks may be short
of copies or lost: dfs fsck tells. A datanode that comes back after all joins again; to keep one out, though it runs:
dfs node revoke.""",
    configure=_configure,
    run=_run,
)
