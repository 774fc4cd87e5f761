"""The `dfs forget` command: remove a permanently stopped datanode, gateway or volume agent from the cluster."""

from __future__ import annotations

import argparse

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.drain import confirm_node_id, find_node
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "node", metavar="NODE", type=nonempty, help="id from dfs status, a datanode's URL, or a volume agent's host"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    status = invocation.namenode.status()
    is_host = any(one.id.lower() == args.node.strip().lower() for one in status.services)
    wanted = args.node if is_host else confirm_node_id(invocation, args.node, status)
    node = None if is_host else find_node(status, wanted)
    invocation.namenode.forget(node.id if node else wanted)
    invocation.line(f"{node.id[:8]} ({node.url}): forgotten" if node else f"{wanted}: forgotten")


COMMAND = Command(
    examples="""\
  dfs drain 3f2a77c1 --wait && ssh node7 systemctl stop dfs-datanode && dfs forget 3f2a77c1
  dfs forget node7                   stop reporting that this host's volume agent is missing

A running datanode cannot be forgotten. The replicas of a forgotten datanode no longer count, so if it was not drained,
blocks may be under-replicated or lost: check with dfs fsck. A forgotten datanode rejoins if it restarts. To exclude a
datanode, even a running one, use dfs node revoke.""",
    configure=_configure,
    run=_run,
)
