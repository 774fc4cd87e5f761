"""The `dfs setrep` command: set the number of replicas of files."""

from __future__ import annotations

import argparse
from typing import Final

from dfslib.cli.command import Command
from dfslib.cli.invocation import Invocation
from dfslib.cli.paths import expand_for_write, remote_path
from dfslib.config import parse_replication
from dfslib.model import REPLICATION_MAX

_ATTRIBUTE: Final = "user.dfs.replication"
"""The extended attribute that holds the replication factor."""


def _copies(text: str) -> str:
    if text != "default":
        try:
            parse_replication(text)
        except ValueError:
            raise argparse.ArgumentTypeError(
                f"{text!r} is not a number of replicas from 1 to {REPLICATION_MAX}, 'all' or 'default'"
            ) from None
    return text


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "copies",
        metavar="N",
        type=_copies,
        help="number of replicas, all (one on every datanode) or default (the cluster's setting)",
    )
    parser.add_argument("paths", metavar="PATH", type=remote_path, nargs="+")
    parser.add_argument("-R", "--recursive", action="store_true", help="change directories and their contents")


def _run(args: argparse.Namespace, invocation: Invocation) -> None:
    for path in expand_for_write(invocation, args.paths, whole=args.recursive):
        with invocation.reporting():
            info = invocation.namenode.stat(path)
            if not args.recursive:
                _set(invocation, path, args.copies, info.replication)
                continue
            for found in invocation.walker().walk(path):
                if found.info.is_file or found.info.is_dir:
                    with invocation.reporting():
                        _set(invocation, found.path, args.copies, found.info.replication)


def _set(invocation: Invocation, path: str, copies: str, now: str) -> None:
    if copies == now:
        return
    if copies == "default":
        invocation.namenode.removexattr(path, _ATTRIBUTE)
    else:
        invocation.namenode.setxattr(path, _ATTRIBUTE, copies.encode())


COMMAND = Command(
    examples="""\
  dfs setrep 2 /scratch/big.iso
  dfs setrep -R all /photos

New files inherit the setting of their directory. Replicas are added and removed in the background; dfs fsck shows the
progress.""",
    configure=_configure,
    run=_run,
)
