"""The `dfs datanode` command: run a datanode."""

from __future__ import annotations

import argparse
import os
from typing import Final

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.servers import LOOPBACK, add_server_options, is_loopback_address, serve
from dfslib.server_urls import DEFAULT_PORT

_PORT: Final = DEFAULT_PORT + 1


def _configure(parser: argparse.ArgumentParser) -> None:
    add_server_options(parser, _PORT, "blocks")
    parser.add_argument("--namenode", metavar="URL", type=nonempty, help="namenode address, such as host:8180")
    parser.add_argument(
        "--public-url",
        metavar="URL",
        type=nonempty,
        help="URL that clients are redirected to (default: the URL that other datanodes use)",
    )


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    options = {
        "DFS_FS_ROOT": ("--data-dir", args.data_dir),
        "DFS_NAMENODE_URL": ("--namenode", args.namenode),
        "DFS_PUBLIC_URL": ("--public-url", args.public_url),
    }
    near = is_loopback_address(args.namenode or os.environ.get("DFS_NAMENODE_URL", ""))
    serve("datanode", args, options, invocation, DFS_PORT=str(_PORT), DFS_HOST=LOOPBACK if near else "0.0.0.0")


COMMAND = Command(
    examples="""\
  dfs datanode --data-dir ./d1 --port 8181 --namenode localhost:8180
  dfs datanode --data-dir /srv/dfs --namenode 10.0.0.1:8180

The datanode runs until Ctrl-C or SIGTERM. If the namenode is on another machine, it listens on all addresses. All DFS_*
variables for datanodes also apply; set DFS_LOG_LEVEL=INFO for more logging.""",
    configure=_configure,
    run=_run,
)
