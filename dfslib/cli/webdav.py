"""The `dfs webdav` command: run a WebDAV gateway."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.arguments import nonempty
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.servers import add_server_options, serve_gateway
from dfslib.server_urls import DEFAULT_PORT

_PORT: Final = DEFAULT_PORT + 12
"""The two ports before it are those of the S3 gateway, in `dfs up` and in the stack."""


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", choices=("serve",), metavar="serve", help="run a gateway, until Ctrl-C")
    add_server_options(parser, _PORT, "gateway's identity")
    parser.add_argument(
        "--namenode", metavar="URL", type=nonempty, help="namenode address (default: DFS_NAMENODE_URL, or --url)"
    )
    parser.add_argument("--secret-file", metavar="FILE", type=nonempty, help="file with the cluster's secret")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    serve_gateway("webdav serve", "dfslib.gateway.webdav.node.WebDavNode", _PORT, args, invocation)


COMMAND = Command(
    examples="""\
  dfs webdav serve                              a gateway on 127.0.0.1:8192, until Ctrl-C
  dfs webdav serve --host 0.0.0.0 --namenode 10.0.0.1:8180

Clients log in with any user name, and a token from `dfs token create` as the password.""",
    configure=_configure,
    run=_run,
)
