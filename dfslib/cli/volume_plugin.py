"""`dfs volume-plugin`: Docker volumes on this host that are directories of the tree."""

from __future__ import annotations

import argparse
import os
from pathlib import Path

from dfslib.cli.arguments import local_path
from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.errors import DfsError
from dfslib.mount.volumes.serving import PluginSettings, run_plugin
from dfslib.runtime.checkout import command_of
from dfslib.runtime.logs import configure_logging


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--socket",
        type=local_path,
        default=Path("/run/docker/plugins/dfs.sock"),
        help="where Docker finds it; its name is the driver's (default: /run/docker/plugins/dfs.sock)",
    )
    parser.add_argument(
        "--folder",
        type=local_path,
        default=Path("/var/lib/dfs-volumes"),
        help="its state (default: /var/lib/dfs-volumes)",
    )
    parser.add_argument("-o", dest="options", metavar="OPTION,...", action="append", default=[], help="of the mount")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    if os.geteuid() != 0:
        invocation.complain("a volume plugin mounts for containers: it needs root")
        return
    configure_logging("INFO")
    try:
        run_plugin(PluginSettings(invocation.url, args.socket, args.folder.absolute(), args.options, command_of("dfs")))
    except DfsError as error:
        invocation.complain(str(error))


COMMAND = Command(
    examples="""\
  dfs --url http://10.0.0.1:8180/ volume-plugin
  docker volume create -d dfs -o subdir=/projects web
  docker volume create -d dfs -o token_file=/etc/dfs/web.token web
  docker run -v web:/data alpine ls /data

A cluster that asks for tokens is shown that of the volume, else that of -o token_file=FILE, DFS_TOKEN or
DFS_TOKEN_FILE.""",
    configure=_configure,
    run=_run,
)
