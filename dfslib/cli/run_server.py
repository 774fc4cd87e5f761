"""`dfs server`: what server.py runs, where there is no checkout."""

from __future__ import annotations

import argparse
import os

from dfslib.cli import interruption
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--new-cluster", action="store_true", help="a namenode without metadata begins a new cluster, and restores none"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.runtime.server import run  # a tenth of a second, which the help does not take

    interruption.leave_to_python()
    status = run({**os.environ, **({"DFS_NEW_CLUSTER": "true"} if args.new_cluster else {})}, "dfs")
    if status:
        raise SystemExit(status)


COMMAND = Command(
    examples="""\
  DFS_NODE_CLASS=name_node.NameNode DFS_DB_PATH=./nodes dfs server
  DFS_NODE_CLASS=data_node.DataNode DFS_FS_ROOT=./rootfs DFS_PORT=8181 DFS_NAMENODE_URL=localhost:8180 dfs server

DFS_* variables tell it everything, as ./server.py of a checkout. dfs namenode and dfs datanode have options for the
most important ones.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
