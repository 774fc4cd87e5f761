"""`dfs server`: the equivalent of server.py for installations without a checkout."""

from __future__ import annotations

import argparse
import os

from dfslib.cli import interruption
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--new-cluster", action="store_true", help="if there is no metadata, start a new cluster instead of restoring"
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    from dfslib.runtime.server import run  # takes 0.1 s to import, which --help should not pay

    interruption.restore_default_handlers()
    status = run({**os.environ, **({"DFS_NEW_CLUSTER": "true"} if args.new_cluster else {})}, "dfs")
    if status:
        raise SystemExit(status)


COMMAND = Command(
    examples="""\
  DFS_NODE_CLASS=name_node.NameNode DFS_DB_PATH=./nodes dfs server
  DFS_NODE_CLASS=data_node.DataNode DFS_FS_ROOT=./rootfs DFS_PORT=8181 DFS_NAMENODE_URL=localhost:8180 dfs server

All configuration comes from DFS_* variables, as for ./server.py in a checkout. dfs namenode and dfs datanode have
options for the most important ones.""",
    configure=_configure,
    run=_run,
    needs_cluster=False,
)
